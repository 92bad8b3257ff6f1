// How many parts a client uploads at once.
import { MAX_PARALLEL } from "./transfer.js";

/**
 * Limits the parts that are in flight. Each upload asks for one slot at a time, so uploads take turns.
 * A link that breaks before any part has finished gets fewer parts, each of which then has more of its bandwidth.
 */
export class PartSlots {
  #limit = MAX_PARALLEL;
  #used = 0;
  readonly #waiting: (() => void)[] = [];
  /** Counts the breaks. One break fails all attempts that are in flight, and these must not count as several breaks. */
  #breaks = 0;
  #storedSinceBreak = false;
  #storedBeforeBreak = false;

  /** Waits for a slot. It holds none if it throws. */
  acquire(signal: AbortSignal, position = this.#waiting.length): Promise<void> {
    return new Promise((resolve, reject) => {
      signal.throwIfAborted();
      const abort = (): void => {
        this.#waiting.splice(this.#waiting.indexOf(grant), 1);
        reject(signal.reason);
      };
      const grant = (): void => {
        signal.removeEventListener("abort", abort);
        resolve();
      };
      signal.addEventListener("abort", abort);
      this.#waiting.splice(position, 0, grant);
      this.#grant();
    });
  }

  release(): void {
    this.#used--;
    this.#grant();
  }

  /** Makes one attempt of a part that holds a slot, and adapts the limit to its outcome. */
  async attempt(send: () => Promise<void>, signal: AbortSignal): Promise<void> {
    if (this.#used > this.#limit) await this.#waitUntilWithinLimit(signal);
    const breaks = this.#breaks;
    try {
      await send();
    } catch (error) {
      if (!signal.aborted) this.#recordFailure(breaks);
      throw error;
    }
    this.#storedSinceBreak = true;
    this.#limit = Math.min(this.#limit + 1, MAX_PARALLEL);
    this.#grant();
  }

  /** Gives up the caller's slot, and takes the next one ahead of new parts, which would need more buffers. */
  async #waitUntilWithinLimit(signal: AbortSignal): Promise<void> {
    this.#used--;
    try {
      await this.acquire(signal, 0);
    } catch (error) {
      this.#used++; // the caller releases its slot in any case
      throw error;
    }
  }

  #recordFailure(breaksAtStart: number): void {
    if (breaksAtStart === this.#breaks) {
      this.#breaks++;
      this.#storedBeforeBreak = this.#storedSinceBreak;
      this.#storedSinceBreak = false;
    }
    if (!this.#storedBeforeBreak) this.#limit = Math.ceil(this.#limit / 2);
  }

  #grant(): void {
    while (this.#used < this.#limit && this.#waiting.length > 0) {
      this.#used++;
      this.#waiting.shift()!();
    }
  }
}
