// Validation of arguments that the type checker has not seen, such as those from JavaScript or from parsed JSON.

/** What a value must be, as an error message says it, and the test for that. */
export type Rule = [expected: string, test: (value: unknown) => boolean];

/** Returns the name of a value's built-in type. Unlike `instanceof`, it also works for values from another realm. */
export const typeTag = (value: unknown): string => Object.prototype.toString.call(value).slice(8, -1);

/** The server rejects JSON with an unpaired surrogate, which remains when a string is cut in the middle of an emoji. */
export const STRING: Rule = ["a well-formed string", (value) => typeof value === "string" && !/\p{Surrogate}/u.test(value)];
export const ANY: Rule = ["any value", () => true];
export const BOOLEAN: Rule = ["true or false", (value) => typeof value === "boolean"];
export const NUMBER: Rule = ["a finite number", Number.isFinite];
export const DATE: Rule = ["a valid Date", (value) => typeTag(value) === "Date" && !Number.isNaN(Number(value))];
export const FUNCTION: Rule = ["a function", (value) => typeof value === "function"];
/** A URL with one of the excluded parts would address the parent resource. */
export const NAME: Rule = ['a non-empty string other than "." and ".."', (value) => typeof value === "string" && !/^\.{0,2}$/.test(value)];

export const optional = ([expected, test]: Rule): Rule => [expected, (value) => value === undefined || value === null || test(value)];

/** Throws a TypeError that names the first invalid field. It omits the value, which may be part of a message. */
export function validate(values: object, rules: Record<string, Rule>): void {
  for (const name in rules) {
    const [expected, test] = rules[name]!;
    if (!test((values as Record<string, unknown>)[name])) throw new TypeError(`${name} must be ${expected}`);
  }
}

/** Throws a TypeError for an option that `call` does not know, because ignoring it would do something else than was asked. */
export function rejectUnknown(call: string, options: object, known: readonly string[]): void {
  for (const [name, value] of Object.entries(options)) {
    if (value === undefined || known.includes(name)) continue;
    const documented = known.filter((option) => option !== "key_base64");
    throw new TypeError(`${call} has no option ${name}; it takes ${documented.join(", ").replace(/, (\w+)$/, " and $1")}`);
  }
}
