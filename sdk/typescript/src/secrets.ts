// Masking credentials in the text of a failure, which people who may only send jobs can read.
import { platform, variables } from "./platform.js";

const MASK = "***";
/** Spares values such as "1", which would hide much and protect nothing. */
const MIN_SECRET_BYTES = 4;

const CREDENTIAL_NAME =
  /TOKEN|SECRET|PASSW|PASSPHRASE|CREDENTIAL|(API|ACCESS|PRIVATE)KEY|CONNECTION_?STRING|_PWD(_|$)|(^|_)(KEYS?|PASS|AUTH|AUTHORIZATION|BEARER|JWT|COOKIE|DSN|PAT)\d*(_|$)/i;
/** Such a variable only says where a credential is. */
const LOCATION_NAME = /_(FILE|PATH|DIR|SOCK)$/i;
/** The URL class would reject the lists of hosts that databases and brokers accept. */
const URL_PASSWORD = /:\/\/[^:/?#\s]*:([^/?#\s]+)@/g;
/** The parameters without which a presigned URL does not work. */
const SIGNATURE = /((?:signature|x-amz-credential|x-amz-security-token)(?:=|%3D))[\w%.~+/=-]+/gi;

/** Replaces the credentials of the environment, and the signatures of URLs. Call it before cutting a text, whose parts could not be recognized. */
export function maskSecrets(text: string): string {
  const ranges = [...environmentSecrets()].flatMap((secret) => rangesOf(secret, text));
  for (const { 0: match, 1: name, index } of text.matchAll(SIGNATURE)) ranges.push([index + name!.length, index + match.length]);
  ranges.sort(([a], [b]) => a - b);
  let masked = "";
  let covered = -1;
  for (const [start, end] of ranges) {
    if (start > covered) masked += text.slice(Math.max(covered, 0), start) + MASK; // secrets that overlap or touch share one mask
    covered = Math.max(covered, end);
  }
  return masked + text.slice(Math.max(covered, 0));
}

/** Returns where a text has a secret, or ends in its beginning. */
function rangesOf(secret: string, text: string): [number, number][] {
  const ranges: [number, number][] = [];
  for (let at = text.indexOf(secret); at >= 0; at = text.indexOf(secret, at + 1)) ranges.push([at, at + secret.length]);
  for (let at = Math.max(text.length - secret.length + 1, 0); at < text.length; at++) {
    if (text[at] === secret[0] && secret.startsWith(text.slice(at)) && isLongEnough(text.slice(at))) return [...ranges, [at, text.length]];
  }
  return ranges;
}

function environmentSecrets(): Set<string> {
  const values = variables().flatMap(([name, value = ""]) =>
    CREDENTIAL_NAME.test(name) && !LOCATION_NAME.test(name) ? [value, ...passwordsOf(value)] : passwordsOf(value),
  );
  // A shell's trace adds quotes or escapes at these characters.
  const parts = values.flatMap((value) => value.split(/[\n\r']/)).map((part) => part.trim());
  return new Set(parts.filter((part) => isLongEnough(part) && !/^(true|false|none)$/i.test(part)).flatMap(withEscapes));
}

/** Returns the passwords of the URLs anywhere in a value, as they are written and decoded. */
function passwordsOf(value: string): string[] {
  return [...value.matchAll(URL_PASSWORD)].flatMap(([, password = ""]) => {
    try {
      return [password, decodeURIComponent(password)];
    } catch {
      return [password];
    }
  });
}

/** Adds the forms that a secret has in a quoted string and in JSON. */
function withEscapes(secret: string): string[] {
  const escaped = secret.replaceAll("\\", "\\\\");
  return [secret, escaped, escaped.replaceAll('"', '\\"')];
}

const isLongEnough = (text: string): boolean => platform.fromText(text).length >= MIN_SECRET_BYTES;
