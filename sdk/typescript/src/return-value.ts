// What the return value of a handler means for its job.
import type { Features } from "./features.js";
import { DeadLetter } from "./outcomes.js";
import { JSON_TYPE, Result } from "./result.js";
import { isSizedBody } from "./sources.js";
import { typeTag } from "./validate.js";

/** Says what a value is, without quoting any of it. */
class NotJsonError extends Error {}

/**
 * Returns the result that a value other than undefined and null stands for. Any value but a Result needs a result topic. One that is
 * neither a body nor JSON is ignored, except in a job queue, where this throws DeadLetter: another attempt would return the same.
 */
export function toResult(value: unknown, { results, jobs }: Pick<Features, "results" | "jobs">): Result | undefined {
  if (value instanceof Result) return value;
  if (!results) return undefined;
  if (isSizedBody(value)) return new Result(value);
  try {
    return new Result(encodeData(value), { content_type: JSON_TYPE });
  } catch (error) {
    if (!jobs) return undefined;
    const what = error instanceof NotJsonError ? error.message : "a value that JSON cannot represent";
    throw new DeadLetter(`the handler returned ${what}, which is no result: return text, bytes, a file, plain JSON data, a Result or nothing`);
  }
}

/** JSON.stringify alone accepts almost anything: it turns a Response or a Map into {}, and exposes the fields of a library's objects. */
function encodeData(value: unknown): string {
  if (!isData(value)) throw new NotJsonError(describe(value));
  const text: string | undefined = JSON.stringify(value, (_name, member: unknown) => {
    const isOpaque = typeof member === "object" && member !== null && !Array.isArray(member) && typeTag(member) !== "Object";
    if (isOpaque) throw new NotJsonError(`data that contains ${describe(member)}`);
    return member;
  });
  if (text === undefined) throw new NotJsonError(describe(value));
  return text;
}

/** The instance of a class counts only if it defines its JSON form. */
function isData(value: unknown): boolean {
  if (typeof value !== "object") return typeof value === "boolean" || Number.isFinite(value);
  if (Array.isArray(value) || typeof (value as { toJSON?: unknown }).toJSON === "function") return true;
  const prototype: unknown = Object.getPrototypeOf(value);
  return prototype === null || Object.getPrototypeOf(prototype) === null; // also for an object from another realm, as under Jest
}

function describe(value: unknown): string {
  if (typeof value === "object") return `an instance of ${value?.constructor?.name || typeTag(value)}`;
  return typeof value === "number" ? "a number that is not finite" : `a ${typeof value}`;
}
