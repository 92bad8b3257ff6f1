// The progress of a job: the values that a handler can report, and the checkpoint that the next attempt receives.
import { encodeJson } from "./json.js";
import { platform, type Strings } from "./platform.js";

const MAX_PROGRESS_BYTES = 1024;
export const PROGRESS_HEADER = "spillway-progress";

/** In JSON.stringify's output, only an unpaired surrogate is escaped like this. The server would reject the whole request for one. */
const UNPAIRED_SURROGATE = /(^|[^\\])(\\\\)*\\ud[89a-f]/;

/** Returns a value as JSON, or throws if the server would refuse it. */
export function encodeProgress(value: unknown): string {
  const text = encodeJson(value);
  if (text === "null") throw new TypeError("progress must not be null");
  const size = platform.fromText(text).length;
  if (size > MAX_PROGRESS_BYTES) throw new RangeError(`progress has ${size} bytes as JSON, and the limit is ${MAX_PROGRESS_BYTES}`);
  if (UNPAIRED_SURROGATE.test(text)) throw new TypeError("the strings in progress must be well-formed");
  return text;
}

export function lastProgress(headers: Strings): unknown {
  const text = headers[PROGRESS_HEADER];
  try {
    return text ? JSON.parse(text) : undefined;
  } catch {
    return undefined; // outside a job queue, a sender may have set the header
  }
}
