// What the return value of a handler means for its job.
import type { Features } from "./features.js";
import { describeKind, encodeJson, NotJsonError } from "./json.js";
import { DeadLetter } from "./outcomes.js";
import { JSON_TYPE, Result } from "./result.js";
import { isSizedBody } from "./sources.js";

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
    const what = describeRefusal(error);
    throw new DeadLetter(`the handler returned ${what}, which is no result: return text, bytes, a file, plain JSON data, a Result or nothing`);
  }
}

function encodeData(value: unknown): string {
  if (!isData(value)) throw new NotJsonError(describeKind(value));
  return encodeJson(value);
}

function describeRefusal(error: unknown): string {
  if (!(error instanceof NotJsonError)) return "a value that JSON cannot represent";
  return error.path ? `data that contains ${error.what} at ${error.path}` : error.what;
}

/** The instance of a class counts only if it defines its JSON form. It may be a library's object, returned by accident, with secrets. */
function isData(value: unknown): boolean {
  if (typeof value !== "object") return typeof value === "boolean" || Number.isFinite(value);
  if (Array.isArray(value) || typeof (value as { toJSON?: unknown }).toJSON === "function") return true;
  const prototype: unknown = Object.getPrototypeOf(value);
  return prototype === null || Object.getPrototypeOf(prototype) === null; // also for an object from another realm, as under Jest
}
