// Which messages a flush waits for, and which failures it reports.
import type { ObservedPromise } from "./observed-promise.js";

/** Bounds the memory of a producer that is never flushed. */
const MAX_FAILURES = 20_000;

/** The messages that were queued between two calls of `flush`. */
export type Generation = { number: number; unfinished: number };
/** `result` is the promise that `send` has returned for the message. */
type Failure = { error: unknown; result: ObservedPromise<unknown>; generation: Generation };
/** A flush that waits for the messages of its generation, and of the earlier ones. */
type Flush = { generation: Generation; failure?: Failure; finish: (failure?: Failure) => void };

/** Counts a producer's messages. They may finish in any order, because other keys pass an upload. */
export class FlushTracker {
  unsent = 0;
  #current: Generation = { number: 0, unfinished: 0 };
  readonly #flushes: Flush[] = [];
  /** The failures that no flush has thrown yet. */
  #failures: Failure[] = [];

  recordQueued(): Generation {
    this.unsent++;
    this.#current.unfinished++;
    return this.#current;
  }

  /** Records that a message has been stored or has failed. */
  recordFinished(generation: Generation, failure?: Omit<Failure, "generation">): void {
    this.unsent--;
    generation.unfinished--;
    if (failure) this.#recordFailure({ ...failure, generation });
    this.#finishFlushes();
  }

  flush(): Promise<void> {
    return new Promise((resolve, reject) => {
      this.#dropObserved();
      const finish = (failure?: Failure): void => (failure ? reject(failure.error) : resolve());
      this.#flushes.push({ generation: this.#current, failure: this.#failures[0], finish });
      this.#current = { number: this.#current.number + 1, unfinished: 0 };
      this.#finishFlushes();
    });
  }

  #recordFailure(failure: Failure): void {
    for (const flush of this.#flushes) {
      if (flush.generation.number >= failure.generation.number) flush.failure ??= failure;
    }
    if (this.#failures.length === MAX_FAILURES) {
      this.#dropObserved();
      this.#failures.splice(MAX_FAILURES / 2);
    }
    this.#failures.push(failure);
  }

  /** Forgets the failures that the application has received through the result of `send`. */
  #dropObserved(): void {
    this.#failures = this.#failures.filter(({ result }) => !result.isObserved);
  }

  #finishFlushes(): void {
    while (this.#flushes[0]?.generation.unfinished === 0) {
      const { generation, failure, finish } = this.#flushes.shift()!;
      this.#failures = this.#failures.filter((later) => later.generation.number > generation.number);
      finish(failure);
    }
  }
}
