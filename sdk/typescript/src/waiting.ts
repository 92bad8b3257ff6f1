// Waiting with a time limit, without leaving a timer behind that would keep the process alive.

/** The longest delay in seconds. A timer fires at once if its delay exceeds 2^31 milliseconds. */
export const MAX_TIMER = 2_000_000;

/** Lets tasks wait for a state. Whoever changes the state calls `notify`. */
export class Condition {
  readonly #waiters = new Set<{ isMet: () => boolean; wake: () => void }>();

  /** Waits until `isMet` returns true or `seconds` have passed. */
  until(isMet: () => boolean, seconds = Infinity): Promise<void> {
    if (isMet()) return Promise.resolve();
    return new Promise((resolve) => {
      const wake = (): void => {
        clearTimeout(timer);
        this.#waiters.delete(waiter);
        resolve();
      };
      const timer = seconds <= MAX_TIMER ? setTimeout(wake, 1000 * seconds) : undefined;
      const waiter = { isMet, wake };
      this.#waiters.add(waiter);
    });
  }

  notify(): void {
    for (const { isMet, wake } of this.#waiters) if (isMet()) wake();
  }
}

/** Returns the result of `work`, or undefined once `seconds` have passed. */
export function waitAtMost<T>(seconds: number, work: Promise<T>): Promise<T | undefined> {
  return new Promise((resolve, reject) => {
    const timer = setTimeout(() => resolve(undefined), 1000 * seconds);
    work.finally(() => clearTimeout(timer)).then(resolve, reject);
  });
}

/** Runs at most `limit` tasks at a time, in the order of their arrival. */
export class Limiter {
  #running = 0;
  readonly #queue: (() => void)[] = [];

  constructor(readonly limit: number) {}

  get hasQueue(): boolean {
    return this.#queue.length > 0;
  }

  async run(task: () => Promise<unknown>): Promise<void> {
    if (this.#running < this.limit) this.#running++;
    else await new Promise<void>((start) => this.#queue.push(start));
    try {
      await task();
    } finally {
      const next = this.#queue.shift();
      if (next) next();
      else this.#running--;
    }
  }
}
