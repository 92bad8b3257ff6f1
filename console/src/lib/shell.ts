// Builds the commands that the console offers for copying.
import { invisible } from "./text";

/** Matches a tab or a run of invisible characters, in a single group. */
const unsafeToPaste = new RegExp(invisible.source.replace("(", "(\t|"), "u");

/** Quotes one word for a POSIX shell. */
export function quote(word: string): string {
  if (/^[\w@%+:,./-][\w@%+=:,./-]*$/.test(word)) return word;
  const parts = word.split(unsafeToPaste);
  // A terminal would act on pasted control characters, so printf produces them instead.
  const quoted = parts.map((part, i) => (i % 2 ? `"$(printf '${octal(part)}')"` : part && `'${part.replaceAll("'", "'\\''")}'`));
  return quoted.join("") || "''";
}

const octal = (text: string) => Array.from(new TextEncoder().encode(text), (byte) => `\\${byte.toString(8).padStart(3, "0")}`).join("");

/** A flag is omitted if it is undefined or false, and repeated if it is a list. */
export type Flags = Record<string, string | string[] | number | boolean | undefined>;

/** Returns "" if no command can express the values, because an argument cannot contain NUL. */
export function command(name: string, args: (string | undefined)[], flags: Flags = {}): string {
  if ([...args, ...Object.values(flags)].join().includes("\0")) return "";
  const positional = args.filter((arg) => arg !== undefined).map(quote);
  const options = Object.entries(flags).flatMap(([flag, value]) => {
    if (value === undefined || value === false) return [];
    return value === true ? [`--${flag}`] : [value].flat().map((each) => `--${flag} ${quote(String(each))}`);
  });
  // Without "--", such a name would be taken for a flag or for a subcommand.
  const ambiguous = args.some((arg) => arg?.startsWith("-")) || (name === "redrive" && ["list", "show", "cancel"].includes(args[0] ?? ""));
  const words = ambiguous ? [...options, "--", ...positional] : [...positional, ...options];
  return ["spillway", name, ...words].join(" ");
}

/** Linux limits an argument to 128 KiB, and a character takes up to three bytes. */
const maxArgumentLength = 40_000;

/** Adds a body to a command. A long one comes from the shell's own printf, and the flags in fromInput make the command read it. */
export function commandWithBody(name: string, args: string[], flags: Flags, body: string | undefined, fromInput: Flags): string {
  if (body === undefined || body.length <= maxArgumentLength || body.includes("\0")) return command(name, args, { ...flags, body });
  const line = command(name, args, { ...flags, ...fromInput });
  return line && `printf %s ${quote(body)} |\n${line}`;
}

/** Formats a map as the values of a repeated NAME=VALUE flag. */
export const pairs = (map: Record<string, string> = {}) => Object.entries(map).map(([name, value]) => `${name}=${value}`);

/** Formats seconds as the value of a duration flag. */
export const seconds = (n?: number) => (n === undefined ? undefined : `${n}s`);
