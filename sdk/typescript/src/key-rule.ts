// A topic's `partition_key`, for the bodies that the server does not read.
//
// The keys must equal those that the server derives from small bodies, also for invalid JSON. So this follows its scanner in
// pkg/queue. JSON.parse would round large integers, and take the last of two equal names.
import { platform } from "./platform.js";

const MAX_KEY_BYTES = 1024;
const MAX_DEPTH = 64;
const QUOTE = 0x22;
const BACKSLASH = 0x5c;
const codesOf = (text: string): Set<number> => new Set(Array.from(text, (character) => character.charCodeAt(0)));
const SPACE = /* @__PURE__ */ codesOf(" \t\r\n");
const PUNCTUATION = /* @__PURE__ */ codesOf("{}[],:");

/** Returns the key at a path such as `$.customer.ids[0]`, which is empty if the body has none. */
export function keyInBody(path: string, body: Uint8Array): string {
  const scanner = new Scanner(body);
  for (const [, name, index] of path.matchAll(/\.([^.[]+)|\[(\d+)\]/g)) {
    if (!(name ? scanner.enterMember(name) : scanner.enterElement(Number(index)))) return "";
  }
  const kind = scanner.next();
  const key = kind === "string" ? scanner.text() : kind === "literal" ? canonical(scanner.text()) : "";
  return platform.fromText(key).length <= MAX_KEY_BYTES ? key : "";
}

class Scanner {
  /** The bounds of the last token. */
  #start = 0;
  #end = 0;
  #depth = 0;

  constructor(readonly body: Uint8Array) {}

  /** Reads a token, and returns its punctuation mark, "string", "literal", or nothing at the end. */
  next(): string | undefined {
    const { body } = this;
    let at = this.#end;
    while (SPACE.has(body[at]!)) at++;
    const first = body[at];
    if (!first) return undefined;
    this.#start = at++;
    let kind = String.fromCharCode(first);
    if (first === QUOTE) {
      kind = "string";
      while (at < body.length && body[at] !== QUOTE) at += body[at] === BACKSLASH ? 2 : 1;
      if (at >= body.length) return undefined;
      at++;
    } else if (!PUNCTUATION.has(first)) {
      kind = "literal";
      while (at < body.length && body[at] !== QUOTE && !SPACE.has(body[at]!) && !PUNCTUATION.has(body[at]!)) at++;
    }
    this.#end = at;
    return kind;
  }

  /** Returns the text of the last string or literal, which is empty if that is invalid. */
  text(): string {
    try {
      const text = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(this.body.subarray(this.#start, this.#end));
      if (!text.startsWith('"')) return text;
      return text.includes("\\") ? (JSON.parse(text) as string).replace(/\p{Surrogate}/gu, "\ufffd") : text.slice(1, -1);
    } catch {
      return "";
    }
  }

  /** Moves to the value of a member of the next object. */
  enterMember(name: string): boolean {
    this.#depth++;
    if (this.next() !== "{") return false;
    while (this.next() === "string") {
      const isMatch = this.text() === name;
      if (this.next() !== ":") return false;
      if (isMatch) return true;
      if (!this.#skipValue()) return false;
    }
    return false;
  }

  /** Moves to an element of the next array. */
  enterElement(index: number): boolean {
    this.#depth++;
    if (this.next() !== "[") return false;
    for (let i = 0; i < index; i++) if (!this.#skipValue()) return false;
    return true;
  }

  /** Skips a value, and returns whether a comma follows it. */
  #skipValue(): boolean {
    let nesting = 0;
    for (let kind = this.next(); kind; kind = this.next()) {
      if (kind === "{" || kind === "[") nesting++;
      else if (kind === "}" || kind === "]") nesting--;
      if (nesting < 0 || this.#depth + nesting > MAX_DEPTH) return false;
      if (nesting === 0) return kind !== "," && kind !== ":" && this.next() === ",";
    }
    return false;
  }
}

/** Returns the same text for equal values, such as 1 and 1.0. An integer keeps all its digits. */
function canonical(literal: string): string {
  if (literal === "true" || literal === "false") return literal;
  if (!/^-?(0|[1-9]\d*)(\.\d+)?([eE][+-]?\d+)?$/.test(literal)) return "";
  const value = Number(literal);
  if (value === 0) return "0";
  if (!/[.eE]/.test(literal) || !Number.isFinite(value)) return literal;
  const [mantissa, exponent] = String(Math.abs(value)).split("e");
  if (!exponent) return String(value);
  const digits = mantissa!.replace(".", "");
  const power = Number(exponent);
  return (value < 0 ? "-" : "") + (power > 0 ? digits.padEnd(power + 1, "0") : `0.${"0".repeat(-power - 1)}${digits}`);
}
