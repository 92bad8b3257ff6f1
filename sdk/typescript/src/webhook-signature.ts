// Verifying the signature of a request, as the Standard Webhooks specification defines it.
import { platform } from "./platform.js";

/** The seconds by which a request's timestamp may differ from the local time. */
const TOLERANCE = 300;
// The key lengths that the specification allows.
const MIN_KEY_BYTES = 24;
const MAX_KEY_BYTES = 64;

type Key = Uint8Array<ArrayBuffer>;

/** What a request's headers say: `prefix` is signed together with the body. */
export type Signed = { prefix: string; signatures: string[] };

/** Decodes a secret as the server does. */
export function parseSecret(secret: string): Key {
  const base64 = secret.trim().replace(/^whsec_/, "").replace(/=+$/, "");
  const key = /^[A-Za-z\d+/]*$/.test(base64) && base64.length % 4 !== 1 ? new Uint8Array(platform.fromBase64(base64)) : undefined;
  if (key && key.length >= MIN_KEY_BYTES && key.length <= MAX_KEY_BYTES) return key;
  throw new TypeError(`secret must be whsec_ and ${MIN_KEY_BYTES} to ${MAX_KEY_BYTES} bytes in base64, as in the trigger`);
}

/** Returns undefined if a header is missing, or if the request is too old or too new. */
export function parseSignatureHeaders(header: (name: string) => string | undefined): Signed | undefined {
  const [id, timestamp = "", list] = [header("webhook-id"), header("webhook-timestamp"), header("webhook-signature")];
  if (!id || !list || !/^\d+$/.test(timestamp) || Math.abs(Date.now() / 1000 - Number(timestamp)) > TOLERANCE) return undefined;
  return { prefix: `${id}.${timestamp}.`, signatures: list.split(" ") };
}

/** Returns whether one of the signatures was made with one of the keys. */
export async function verify(keys: Key[], { prefix, signatures }: Signed, body: Uint8Array): Promise<boolean> {
  const start = platform.fromText(prefix);
  const content = new Uint8Array(start.length + body.length);
  content.set(start);
  content.set(body, start.length);
  for (const key of keys) {
    const imported = await crypto.subtle.importKey("raw", key, { name: "HMAC", hash: "SHA-256" }, false, ["sign"]);
    const expected = `v1,${platform.toBase64(new Uint8Array(await crypto.subtle.sign("HMAC", imported, content)))}`;
    if (signatures.some((signature) => equalInConstantTime(signature, expected))) return true;
  }
  return false;
}

function equalInConstantTime(given: string, expected: string): boolean {
  let difference = given.length ^ expected.length;
  for (let i = 0; i < expected.length; i++) difference |= given.charCodeAt(i) ^ expected.charCodeAt(i);
  return difference === 0;
}
