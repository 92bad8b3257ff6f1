// How many messages a consumer claims. Times are milliseconds of a monotonic clock, which the caller passes in.

const MAX_HORIZON = 500;
/** The lookahead that each finished handler permits, so that a single fast job does not lead to a large claim. */
const LOOKAHEAD_PER_SAMPLE = 10;
/** The share of the difference by which a faster handler lowers the estimate. */
const DECAY = 0.25;
const FORGET_AFTER = 60_000;
/** A coarse clock, such as a browser's, measures zero for a fast handler. */
const MIN_DURATION = 0.001;

/** Estimates the duration of handlers, and from that the number of messages that a consumer can start soon. */
export class ClaimSizer {
  /** The time within which a claimed message should start. */
  readonly horizon: number;
  /**
   * The time between two deliveries under a rate limit, or 0. Messages that are given back have used up the limit, so the
   * lookahead is at most what it allows within the horizon.
   */
  deliveryInterval = 0;
  #estimate = 0;
  #samples = 0;
  #lastSampleAt = -Infinity;

  constructor(readonly concurrency: number, visibilityTimeout: number) {
    this.horizon = Math.min(MAX_HORIZON, visibilityTimeout / 8);
  }

  /** Records a finished handler. The estimate rises at once and falls gradually. */
  record(duration: number, now: number): void {
    if (now - this.#lastSampleAt >= FORGET_AFTER) {
      this.#samples = 0;
      this.#estimate = 0;
    }
    const lowered = this.#estimate - DECAY * (this.#estimate - duration);
    this.#estimate = Math.max(duration, lowered, MIN_DURATION);
    this.#samples++;
    this.#lastSampleAt = now;
  }

  /** Discards the measurements. */
  reset(): void {
    this.#lastSampleAt = -Infinity;
  }

  /** Returns the expected duration of a handler, or Infinity without a recent measurement. */
  estimate(now: number): number {
    return now - this.#lastSampleAt < FORGET_AFTER ? this.#estimate : Infinity;
  }

  /** Returns the free slots plus the messages that can start within the horizon. `ages` are those of the running handlers. */
  capacity(ages: number[], now: number): number {
    const freeSlots = this.concurrency - ages.length;
    const estimate = this.estimate(now);
    if (estimate === Infinity) return freeSlots;
    let lookahead = (freeSlots * this.horizon) / estimate;
    // The age of a handler counts only for its own slot, so that one slow key does not throttle the other slots.
    for (const age of ages) {
      if (age <= this.horizon) lookahead += this.horizon / Math.max(estimate, age);
    }
    if (this.deliveryInterval > 0) lookahead = Math.min(lookahead, this.horizon / this.deliveryInterval);
    return freeSlots + Math.min(Math.floor(lookahead), LOOKAHEAD_PER_SAMPLE * this.#samples);
  }
}
