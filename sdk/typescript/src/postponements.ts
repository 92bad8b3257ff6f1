// Letting messages that are postponed together share a request.

/** How many milliseconds a postponement waits for others to share its request. */
const POSTPONE_LINGER = 20;
// A postponement may be lengthened by this fraction of its delay, up to these seconds, so that it can share a request.
const POSTPONE_SLACK = 0.05;
const MAX_POSTPONE_SLACK = 1;

type Postponement = { receipt: string; delay: number };

/**
 * Returns the receipts for each release request, by its delay. Delays differ slightly if handlers compute them from one due time.
 * Such messages get the longest of their delays, so that none returns early.
 */
function groupPostponements(postponements: Postponement[]): Map<number, string[]> {
  const groups = new Map<number, string[]>();
  let longest = Infinity;
  postponements.sort((a, b) => b.delay - a.delay);
  for (const { receipt, delay } of postponements) {
    if (longest - delay > Math.min(delay * POSTPONE_SLACK, MAX_POSTPONE_SLACK)) {
      longest = delay;
      groups.set(longest, []);
    }
    groups.get(longest)!.push(receipt);
  }
  return groups;
}

export class Postponements {
  /** The `performance.now()` at which the queued postponements are due to be sent. */
  dueAt = Infinity;
  readonly #queue: Postponement[] = [];
  #timer?: ReturnType<typeof setTimeout>;

  constructor(readonly send: (receipts: string[], delay: number) => void) {}

  add(receipt: string, delay: number): void {
    this.#queue.push({ receipt, delay });
    this.dueAt = Math.min(this.dueAt, performance.now() + POSTPONE_LINGER);
    this.#timer ??= setTimeout(() => this.flush(), POSTPONE_LINGER);
  }

  flush(): void {
    clearTimeout(this.#timer);
    this.#timer = undefined;
    this.dueAt = Infinity;
    for (const [delay, receipts] of groupPostponements(this.#queue.splice(0))) this.send(receipts, delay);
  }
}
