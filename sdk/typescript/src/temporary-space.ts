// What it means for a job that its body cannot be written to the temporary folder.
import { type SpillwayError, toError } from "./errors.js";

/** "crowded" says that the body fits once the worker's other files are gone. Only "never_fits" is the job's own failure. */
export type Verdict = "never_fits" | "crowded" | "unusable";

/** In bytes. `free` is measured without the partial file, and `own` covers the other temporary bodies of this process. */
export type Space = { size: number; capacity: number; free: number; own: number };

/** Judges a write that has found no space left. */
export function judgeSpace({ size, capacity, free, own }: Space): Verdict {
  const room = free + own;
  if (size > capacity) return "never_fits";
  if (size <= room) return "crowded";
  return room < capacity / 10 ? "unusable" : "never_fits";
}

/** `detail` names the folder and the cause. */
export function temporaryError(verdict: Verdict, size: number, detail: string, cause: unknown): SpillwayError {
  const message = {
    never_fits: `a body of ${size} bytes does not fit into ${detail}`,
    crowded: `a body of ${size} bytes has no room for now in ${detail}`,
    unusable: `no body can be written to ${detail}; set TMPDIR to a writable folder with free space`,
  }[verdict];
  return Object.assign(toError({ code: `temporary_${verdict}`, message, details: { verdict, size, detail } }), { cause });
}

/** The number of jobs that are remembered as crowded. */
const MAX_CROWDED = 1000;

/** Ends the retries of a job that is crowded although nothing else is running, for example because its own handler fills the folder. */
export class Crowding {
  running = 0;
  readonly #crowdedAlone = new Set<string>();

  /** Returns the error of a running job, or the one that replaces it. */
  review(job: string, error: SpillwayError): SpillwayError {
    const wasCrowdedAlone = this.#crowdedAlone.delete(job);
    if (error.details.verdict !== "crowded" || this.running > 1) return error;
    if (wasCrowdedAlone) return temporaryError("never_fits", Number(error.details.size), String(error.details.detail), error.cause);
    if (this.#crowdedAlone.size === MAX_CROWDED) this.#crowdedAlone.clear();
    this.#crowdedAlone.add(job);
    return error;
  }
}
