// The stack trace that a dead letter keeps.
import { platform } from "./platform.js";

const MAX_BYTES = 4096;
const MAX_CAUSES = 8;
const MARKER = "\n[truncated]\n";

/** Returns the stacks of an error and its causes, within the server's limit. Other fields may hold credentials, and are omitted. */
export function stackTraceOf(error: unknown): string | undefined {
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
  return truncate([...stacks].join("\nCaused by: ")) || undefined;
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
