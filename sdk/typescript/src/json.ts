// Encoding the application's values as JSON, without the losses that JSON.stringify accepts silently.
import { typeTag } from "./validate.js";

/** These keep their content out of JSON's sight, even if they have fields of their own. */
const OPAQUE_TAGS = /^(Set|Map|Promise|Error|DOMException|RegExp|Blob|File)$/;
const MAX_NAME_LENGTH = 64;

type Step = string | number;
/** What JSON cannot represent, and the steps that lead to it. */
type Loss = { what: string; steps: Step[] };

/** Says what kind of value JSON cannot represent, and where it is. It quotes nothing of the value, which may be a secret. */
export class NotJsonError extends TypeError {
  /** `path` is empty for the whole value. */
  constructor(readonly what: string, readonly path = "") {
    super(`JSON cannot represent ${what}${path && ` at ${path}`}`);
  }
}

/** Returns a value as JSON, or throws a NotJsonError if any part of it would be emptied or changed. Undefined members are allowed. */
export function encodeJson(value: unknown): string {
  // A replacer would make JSON.stringify several times slower than this separate pass.
  const loss = findLoss(value, "", []);
  if (loss) throw new NotJsonError(loss.what, formatPath(loss.steps));
  const text: string | undefined = JSON.stringify(value);
  if (text === undefined) throw new NotJsonError("undefined");
  return text;
}

/** Names the kind of a value. */
export function describeKind(value: unknown): string {
  if (typeof value === "object") return `an instance of ${value?.constructor?.name || typeTag(value)}`;
  return typeof value === "number" ? "a number that is not finite" : `a ${typeof value}`;
}

function findLoss(given: unknown, step: Step, ancestors: object[]): Loss | undefined {
  if (typeof given === "string" || typeof given === "boolean" || Number.isFinite(given)) return undefined;
  let value = given;
  const toJson = (given as { toJSON?: unknown } | null | undefined)?.toJSON;
  if (typeof toJson === "function") {
    value = toJson.call(given, String(step));
    if (value === null && typeTag(given) === "Date") return { what: "an invalid Date", steps: [] };
  }
  if (typeof value !== "object" || value === null) return isScalar(value) ? undefined : { what: describeKind(value), steps: [] };
  if (ancestors.includes(value)) return { what: "a circular reference", steps: [] };
  if (!Array.isArray(value) && Object.getPrototypeOf(value) !== Object.prototype && isOpaque(value)) return { what: describeKind(value), steps: [] };
  ancestors.push(value);
  const loss = findInMembers(value as Record<Step, unknown>, ancestors);
  ancestors.pop();
  return loss;
}

function findInMembers(container: Record<Step, unknown>, ancestors: object[]): Loss | undefined {
  const names = Array.isArray(container) ? undefined : Object.keys(container);
  const count = (names ?? container).length as number;
  for (let i = 0; i < count; i++) {
    const step = names ? names[i]! : i;
    const loss = findLoss(container[step], step, ancestors);
    if (loss) return { what: loss.what, steps: [step, ...loss.steps] };
  }
  return undefined;
}

const isScalar = (value: unknown): boolean =>
  value === undefined || value === null || typeof value === "string" || typeof value === "boolean" || Number.isFinite(value);

/** Returns whether the content of an instance is something else than its own fields. It also works for one from another realm. */
function isOpaque(instance: object): boolean {
  const tag = typeTag(instance);
  if (tag === "String" || tag === "Boolean" || tag === "Number") return !isScalar(instance.valueOf());
  if (OPAQUE_TAGS.test(tag) || ArrayBuffer.isView(instance)) return true;
  if (Symbol.asyncIterator in instance || typeof (instance as { then?: unknown }).then === "function") return true; // a stream or a lazy query
  return Object.keys(instance).length === 0 && (tag !== "Object" || hasGetters(Object.getPrototypeOf(instance)));
}

/** A class with getters, whose instance shows no fields, keeps its state in private ones. */
function hasGetters(prototype: object | null): boolean {
  const parent: object | null = prototype && Object.getPrototypeOf(prototype);
  if (!parent) return false; // Object.prototype has the getter __proto__
  return Object.values(Object.getOwnPropertyDescriptors(prototype)).some(({ get }) => get) || hasGetters(parent);
}

function formatPath(steps: Step[]): string {
  const parts = steps.map((step) => {
    if (typeof step === "number") return `[${step}]`;
    const name = step.slice(0, MAX_NAME_LENGTH);
    return /^[a-z_$][\w$]*$/i.test(name) ? `.${name}` : `[${JSON.stringify(name)}]`;
  });
  return parts.join("").replace(/^\./, "");
}
