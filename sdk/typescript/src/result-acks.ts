// The acks that have results. No claim request carries them, and they wait while the result topic is unavailable.
import { InvalidArgumentError, SpillwayError, toError, TooLargeError } from "./errors.js";
import { type EncodedResult, isResultBlocked } from "./result.js";
import { backoffDelay } from "./retry.js";

/** A request, or the response to a trigger, must fit into Lambda's limit. */
export const REQUEST_BYTES = 4 << 20;
/** An upper bound of what a job's progress adds to a request. */
const PROGRESS_BYTES = 1280;
const MAX_RESULTS = 10_000;
const MAX_UPLOADED_RESULTS = 100;
// A consumer claims no messages while this many results, or this many bytes, are not yet stored.
const MAX_UNSENT = 2000;
const MAX_UNSENT_BYTES = 16 << 20;
const LOST_CODES = ["claim_lost", "result_unconfirmed", "message_not_found", "segment_not_found", "subscription_not_found", "topic_not_found"];

/** The fields of a claim that its ack depends on. */
type WithResult = { result?: EncodedResult; isLate?: boolean; progress?: object };

type Unsent<Claim> = { claim: Claim; size: number; finish: (error: unknown) => void };

/** Acknowledges claims with their results in one request, with retries. It returns the error of each, or throws that of the request. */
type Send<Claim> = (claims: Claim[]) => Promise<unknown[]>;

/** Returns whether an ack has failed because its result will never be accepted, which fails the message. */
export function isRefusal(error: unknown): boolean {
  return error instanceof SpillwayError && !error.retryable && !LOST_CODES.includes(error.code) && !isResultBlocked(error);
}

const totalSize = (batch: { size: number }[]): number => batch.reduce((sum, { size }) => sum + size, 0);

export class ResultAcks<Claim extends WithResult> {
  /** The error for which results are waiting. */
  blockedBy?: SpillwayError;
  /** Is called whenever the result topic has been found unavailable. */
  onBlocked?: () => void;
  #queue: Unsent<Claim>[] = [];
  #queuedBytes = 0;
  /** The results that have found the result topic unavailable, whether they are queued or in flight again. */
  readonly #blocked = new Set<Unsent<Claim>>();
  /** The results of late acks. A claim request that overtook one would get its message again, and invalidate the receipt. */
  readonly #late = new Set<Claim>();
  /** The number and size of all results that are queued or in flight. */
  #count = 0;
  #bytes = 0;
  #requestBytes = REQUEST_BYTES; // lowered when a request turns out to be too large
  #retries = 0;
  #retryTimer?: ReturnType<typeof setTimeout>;
  #hasWarned = false;
  #isStopping = false;

  constructor(readonly send: Send<Claim>, readonly warn: (error: unknown) => void) {}

  get isBackedUp(): boolean {
    return this.#blocked.size > 0 || this.#late.size > 0 || this.#count >= MAX_UNSENT || this.#bytes >= MAX_UNSENT_BYTES;
  }

  /** Queues an ack until `flush`, and returns its error, if any, once it is not attempted again. */
  add(claim: Claim): Promise<unknown> {
    return new Promise((finish) => {
      const size = claim.result!.size + (claim.progress ? PROGRESS_BYTES : 0);
      this.#enqueue({ claim, size, finish });
      if (claim.isLate) this.#late.add(claim);
      this.#count++;
      this.#bytes += size;
      if (this.#queuedBytes >= this.#requestBytes || this.isBackedUp) this.flush();
    });
  }

  /** Sends the queued acks, unless they are waiting for the next attempt to reach the result topic. */
  flush(): void {
    if (this.#retryTimer !== undefined || this.#queue.length === 0) return;
    const queued = this.#queue;
    this.#queue = [];
    this.#queuedBytes = 0;
    for (const batch of this.#split(queued)) void this.#sendBatch(batch);
  }

  /** Gives each result one more attempt, instead of waiting for the result topic. */
  stop(): void {
    this.#isStopping = true;
    this.#retry();
  }

  /** Warns once, until the result topic has accepted a result again. */
  reportBlocked(error: SpillwayError): void {
    this.onBlocked?.();
    if (this.#hasWarned) return;
    this.#hasWarned = true;
    const message = `finished jobs keep their claims until their results can be stored (${error.message})`;
    this.warn(toError({ code: error.code, message, details: error.details }));
  }

  #enqueue(unsent: Unsent<Claim>): void {
    this.#queue.push(unsent);
    this.#queuedBytes += unsent.size;
  }

  /** Splits acks into requests within the limits. A single result may exceed the limit of bytes. */
  *#split(queued: Unsent<Claim>[]): Generator<Unsent<Claim>[]> {
    let batch: Unsent<Claim>[] = [];
    let bytes = 0;
    let uploaded = 0;
    for (const unsent of queued) {
      const isFull = batch.length === MAX_RESULTS || uploaded === MAX_UPLOADED_RESULTS || bytes + unsent.size > this.#requestBytes;
      if (isFull && batch.length > 0) {
        yield batch;
        batch = [];
        bytes = 0;
        uploaded = 0;
      }
      batch.push(unsent);
      bytes += unsent.size;
      if (unsent.claim.result!.fields.object) uploaded++;
    }
    yield batch;
  }

  async #sendBatch(batch: Unsent<Claim>[]): Promise<void> {
    let errors: unknown[];
    try {
      errors = await this.send(batch.map(({ claim }) => claim));
    } catch (error) {
      if (batch.length > 1 && (error instanceof TooLargeError || error instanceof InvalidArgumentError)) {
        // Smaller requests pass a proxy's lower limit, and keep one invalid result from failing the others.
        if (error instanceof TooLargeError) this.#requestBytes = Math.min(this.#requestBytes, totalSize(batch) / 2);
        void this.#sendBatch(batch.slice(0, batch.length >> 1));
        void this.#sendBatch(batch.slice(batch.length >> 1));
        return;
      }
      errors = batch.map(() => error);
    }
    for (const [i, unsent] of batch.entries()) {
      const error = errors[i];
      if (isResultBlocked(error) && !this.#isStopping) this.#block(unsent, error);
      else this.#end(unsent, error);
    }
    if (this.#blocked.size > 0) return;
    this.blockedBy = undefined;
    this.#hasWarned = false;
    this.#retries = 0;
  }

  #block(unsent: Unsent<Claim>, error: SpillwayError): void {
    this.blockedBy = error;
    this.#blocked.add(unsent);
    this.#enqueue(unsent);
    if (this.#retryTimer !== undefined) return;
    this.#retryTimer = setTimeout(() => this.#retry(), 1000 * (error.retry_after + backoffDelay(this.#retries)));
    this.#retries++;
    this.reportBlocked(error);
  }

  #retry(): void {
    clearTimeout(this.#retryTimer);
    this.#retryTimer = undefined;
    this.flush();
  }

  #end(unsent: Unsent<Claim>, error: unknown): void {
    this.#blocked.delete(unsent);
    this.#late.delete(unsent.claim);
    this.#count--;
    this.#bytes -= unsent.size;
    unsent.finish(error);
  }
}
