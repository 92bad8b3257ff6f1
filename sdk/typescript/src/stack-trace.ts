// The stack trace that a dead letter keeps, or a log shows.
import { describeError, errorType } from "./errors.js";
import { platform } from "./platform.js";
import { maskSecrets } from "./secrets.js";

const MAX_BYTES = 4096;
const MAX_CAUSES = 8;
const MARKER = "\n[truncated]\n";

/** Returns the masked stacks of an error and its causes, within the server's limit. */
export function stackTraceOf(error: unknown): string | undefined {
  return truncate(maskSecrets(stacksOf(error))) || undefined;
}

/** Returns what a log may show of any thrown value. */
export function logTextOf(error: unknown): string {
  return maskSecrets(stacksOf(error).replace(/^Error\b/, () => errorType(error)) || describeError(error));
}

/** Other fields of an error may hold credentials or a message's body, and are omitted. */
function stacksOf(error: unknown): string {
  const stacks = new Set<string>();
  try {
    let current = error as Error | undefined;
    for (let depth = 0; depth <= MAX_CAUSES && typeof current?.stack === "string"; depth++) {
      stacks.add(current.stack);
      current = current.cause as Error | undefined;
    }
  } catch {
    // A getter has thrown. The message must be released anyway.
  }
  return [...stacks].join("\nCaused by: ");
}

/** Omits the middle of a long trace, because the failing call comes first and the root cause last. */
function truncate(trace: string): string {
  const bytes = platform.fromText(trace); // this replaces unpaired surrogates, which the server rejects
  if (bytes.length <= MAX_BYTES) return new TextDecoder().decode(bytes);
  const half = Math.floor((MAX_BYTES - MARKER.length) / 2);
  // Both parts omit a character that is cut in two.
  const start = new TextDecoder().decode(bytes.subarray(0, half), { stream: true });
  const end = new TextDecoder().decode(bytes.subarray(-half)).replace(/^\uFFFD+/, "");
  return start + MARKER + end;
}
