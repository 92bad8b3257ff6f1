// Converts the bytes of messages to something that can be displayed without hiding or changing any of them.

/** The letters and marks of scripts whose ordinary spelling has joiners. */
const joining = ["Arabic", "Devanagari", "Bengali", "Gurmukhi", "Gujarati", "Oriya", "Tamil", "Telugu", "Kannada", "Malayalam", "Sinhala"]
  .map((script) => String.raw`\p{scx=${script}}`)
  .join("");

/** Invisible characters that belong where they are: line feeds, tabs, the joiners in words and emoji, and the selector of an emoji. */
const ordinary = [
  String.raw`[\n\t]`,
  String.raw`(?<=[${joining}])[\u200c\u200d]`,
  String.raw`(?<=\p{Extended_Pictographic}[\p{Emoji_Modifier}\ufe0f]?)\u200d(?=\p{Extended_Pictographic})`,
  String.raw`(?<=\p{Extended_Pictographic})\ufe0f|\ufe0f\u20e3`,
].join("|");

/** Matches a run of other characters that are invisible, or that reorder the text around them. */
export const invisible = new RegExp(
  String.raw`((?:(?!${ordinary})[\p{Cc}\p{Cf}\p{Zl}\p{Zp}\p{Default_Ignorable_Code_Point}]){1,64})`,
  "gu",
);

/** Replaces each character with its code point, as in "‹U+202E›". */
export function codePoints(text: string): string {
  return [...text].map((char) => `‹U+${char.codePointAt(0)?.toString(16).toUpperCase().padStart(4, "0")}›`).join("");
}

/** Returns the beginning of a text, for an attribute title. */
export const tooltip = (text: string) => text.slice(0, 1000).replace(invisible, codePoints);

/** Returns the bytes of a field that the API sends either as text or in base64. */
export function bytesOf(text?: string, base64?: string): Uint8Array {
  return base64 === undefined ? new TextEncoder().encode(text) : Uint8Array.from(atob(base64), (char) => char.charCodeAt(0));
}

/** Decodes UTF-8, or returns undefined for other bytes. Truncated text may end in the middle of a character. */
export function decodeText(bytes: Uint8Array, truncated = false): string | undefined {
  try {
    return new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(bytes, { stream: truncated });
  } catch {
    return undefined;
  }
}

const hexDigits = Array.from({ length: 256 }, (_, byte) => byte.toString(16).padStart(2, "0"));

export const hex = (bytes: Uint8Array) => [...bytes].map((byte) => hexDigits[byte]).join(" ");

/** Formats bytes as lines with an offset, 16 bytes in hexadecimal, and those bytes as ASCII. */
export function hexDump(bytes: Uint8Array): string {
  const lines = [];
  for (let offset = 0; offset < bytes.length; offset += 16) {
    const row = bytes.subarray(offset, offset + 16);
    const ascii = String.fromCharCode(...row).replace(/[^ -~]/g, ".");
    lines.push(`${offset.toString(16).padStart(5, "0")}  ${hex(row).padEnd(47)}  ${ascii}`);
  }
  return lines.join("\n");
}
