// The claims that a consumer holds, and the requests that extend and settle them.
import { Cancellation } from "./cancellation.js";
import type { ClaimKeeper } from "./claim-keeper.js";
import { isRetryable, JobCancelledError, type Results, SpillwayError, toError, TooLargeError } from "./errors.js";
import type { Features } from "./features.js";
import { batches, JobWatch, MAX_VALUES, type Progress } from "./job-watch.js";
import { REASON_POSTPONED } from "./outcomes.js";
import { type Json, sleep } from "./platform.js";
import { Postponements } from "./postponements.js";
import { type EncodedResult, isResultBlocked } from "./result.js";
import { isRefusal, ResultAcks } from "./result-acks.js";
import { backoffDelay, retryBatch } from "./retry.js";
import type { ClaimedEntry, Subscription } from "./subscription.js";
import { traceSettle } from "./tracing.js";

const MAX_PIGGYBACKED_ACKS = 100;
// The bounds of the timeout of an attempt, in seconds.
const MIN_EXTEND_TIMEOUT = 0.25;
const MIN_SETTLE_TIMEOUT = 1;
const MAX_TIMEOUT = 8;
/** The seconds that a message waits to run alone before it is excused, and between two attempts to change an excuse. */
export const EXCUSE_INTERVAL = 0.25;
/** The seconds that a cancelled handler has to return before it counts as hung. */
export const CANCEL_GRACE = 5;

/** For how many visibility timeouts a late ack is remembered. A redelivery whose response is lost returns after one. */
const LATE_ACK_MEMORY = 2;

const BLOCKED_HINT = "although no request failed: the event loop was blocked, or the process suspended, for most of the visibility_timeout";

/** A claimed message. Its times are values of `performance.now()`. */
export type Claim = {
  entry: ClaimedEntry;
  features: Features;
  cancellation: Cancellation;
  /** When the message's time to live ends. */
  ttlEndsAt: number;
  /** When the claim is due for an extension, and when it ends without one. */
  extendAt: number;
  expiresAt: number;
  /** Whether the latest attempt to extend the claim has failed before the claim expired. */
  hasFailedExtension?: boolean;
  /** What the handler has returned. */
  result?: EncodedResult;
  /** The progress that goes with its ack. */
  progress?: Progress;
  /** It is set when the handler exceeds the option `timeout`. A stop excuses only a timeout that follows it. */
  timedOut?: { isBeforeStop: boolean };
  /** Whether the server knows that the handler ignores its timeout. */
  isOverdue?: boolean;
  /** Whether its ack follows the end of a claim, so that the server may deliver the message again at any moment. */
  isLate?: boolean;
  /** Whether the server would not count its expiry. It is undefined after a request has failed. */
  isExcused: boolean | undefined;
};

/** How the ack of a result has ended. It has an `error` if Spillway could not be told an outcome. */
export type Stored = { isStored: boolean; error?: unknown };

export type ReleaseFields = { reason?: string; stack_trace?: string; delay?: number; dead_letter?: boolean; count_delivery?: boolean };

/** Acks that a claim request carries. `finish` takes the outcome of that request. */
type PiggybackedAcks = { receipts: string[]; finish(results?: Results["results"], error?: unknown): void };

/** Returns the milliseconds that a just-claimed message has left to live. It does not depend on the local clock. */
function remainingTtl({ expires_at, claim_expires_at }: ClaimedEntry, visibilityTimeout: number): number {
  if (!expires_at) return Infinity;
  const claimedAt = Date.parse(claim_expires_at) - 1000 * visibilityTimeout;
  return Date.parse(expires_at) - claimedAt;
}

const receiptOf = (claim: Claim): string => claim.entry.receipt;

/** Returns the field of an ack that has the last progress of its jobs. */
async function progressOf(claims: Claim[]): Promise<Json> {
  await Promise.all(claims.map(({ progress }) => progress?.sending));
  const unsent = claims.filter(({ progress }) => progress?.unsent);
  return unsent.length > 0 ? { progress: unsent.map((claim) => ({ receipt: receiptOf(claim), value: JSON.parse(claim.progress!.unsent!) as unknown })) } : {};
}

const hasProgress = (claim: Claim): boolean => claim.progress !== undefined;

/** A request that times out after the claim's end was held up by a blocked event loop itself, and is not the cause. */
function recordFailedExtension(claim: Claim): void {
  if (performance.now() < claim.expiresAt) claim.hasFailedExtension = true;
}

/** Leaves the wait for a result topic to ResultAcks, because it may take longer than any period of retries. */
function withoutBlockedRetries({ results }: Results): Results {
  return { results: results.map(({ error }) => ({ error: error?.code === "result_topic_unavailable" ? { ...error, retryable: false } : error })) };
}

/** Returns the errors of an ack or a release. The job's cancel has ended its claim just as well, and is no failure of the worker. */
function errorsOf({ results }: Results): (SpillwayError | undefined)[] {
  return results.map(({ error }) => error && toError(error)).map((error) => (error instanceof JobCancelledError ? undefined : error));
}

/** Extends claims until they are settled. A request that fails is only reported: the claim expires and the message returns. */
export class Claims {
  readonly results = new ResultAcks<Claim>((claims) => this.#sendResults(claims), (error) => this.subscription.warn(error));
  /** The claims whose results are being stored. They stay held meanwhile, so that they are extended. */
  readonly #storing = new Map<Claim, Promise<unknown>>();
  readonly #held = new Set<Claim>();
  readonly #acks: Claim[] = [];
  /** The messages whose handlers have succeeded after the end of their claims, by ID. */
  readonly #lateAcks = new Map<string, { attempt: number; forgetAt: number; result?: EncodedResult }>();
  /** The results of a failed request share its error, which is reported once. */
  #lastResultError?: unknown;
  #acksDueAt = Infinity;
  #ackTimer?: ReturnType<typeof setTimeout>;
  readonly #postponements = new Postponements((receipts, delay) => void this.#sendPostponements(receipts, delay));
  /** Each ack or release has its own controller, because Node.js warns about a signal with more than ten listeners. */
  readonly #settling = new Map<AbortController, Promise<unknown>>();
  #extending?: Promise<void>;
  #isExcusing = false;
  #isReportingOverdue = false;
  #acksInFlight = 0;
  #isStopping = false;
  /** The receipts whose ack or release has failed since the stop. */
  readonly #unsettled = new Set<string>();
  readonly #aborted = new AbortController();

  constructor(
    readonly subscription: Subscription,
    readonly visibilityTimeout: number,
    readonly watch = new JobWatch(subscription),
    readonly keeper?: ClaimKeeper,
  ) {}

  /** Holds the messages of a claim response. */
  add(entries: ClaimedEntry[], features: Features, waitEndsAt: number): Claim[] {
    const now = performance.now();
    const expiresAt = now + 1000 * this.visibilityTimeout;
    // A response that arrives after the poll's wait was delayed, so its claims may be older than they seem.
    const extendAt = Math.min(now, waitEndsAt) + (1000 * this.visibilityTimeout) / 3;
    if (entries.length > 0) this.keeper?.updateRoutes();
    return entries.map((entry) => {
      const ttlEndsAt = now + remainingTtl(entry, this.visibilityTimeout);
      const claim = { entry, features, cancellation: new Cancellation(), ttlEndsAt, extendAt, expiresAt, isExcused: false };
      this.#held.add(claim);
      this.watch.add(claim);
      this.keeper?.add(entry.receipt);
      return claim;
    });
  }

  holds(claim: Claim): boolean {
    return this.#held.has(claim);
  }

  /**
   * Queues an ack for the next claim request, or for a separate request if no claim is sent before `dueAt`.
   * The server accepts the ack of an expired claim unless the message has been claimed again.
   * A claim with a result needs `storeResult` as well, whose request is then sent at the same time as the other acks.
   */
  ack(claim: Claim, dueAt: number): void {
    const now = performance.now();
    if (now >= claim.expiresAt) this.#adoptExtensions(now);
    if (now >= claim.expiresAt || !this.holds(claim)) {
      if (this.holds(claim)) this.subscription.warn(this.#expiryError([claim])); // the handler has returned before `maintain` could run
      this.#rememberLateAck(claim);
    }
    this.#acksDueAt = Math.min(this.#acksDueAt, dueAt);
    if (claim.result) return;
    claim.progress = this.watch.conclude(claim);
    this.#drop(claim);
    this.#acks.push(claim);
  }

  /** Queues the ack of a claim with a result. If the server refuses the result, `fail` releases the message. */
  storeResult(claim: Claim, fail: (error: unknown) => Promise<unknown>): Promise<Stored> {
    claim.progress = this.watch.conclude(claim);
    const stored = this.results.add(claim).then((error) => this.#finishResult(claim, error, fail));
    this.#storing.set(claim, stored);
    return stored.finally(() => this.#storing.delete(claim));
  }

  /**
   * Returns whether a claim redelivers a message whose handler has just succeeded here. A consumer with a free slot has a poll
   * open, which claims the message again as soon as it expires, so that the late ack is rejected. The claim then gets the
   * result of that handler.
   */
  repeatsLateAck(claim: Claim): boolean {
    const { id, attempt } = claim.entry;
    const late = this.#lateAcks.get(id);
    if (!late) return false;
    this.#lateAcks.delete(id);
    if (attempt <= late.attempt) return false; // a seek, which replays on purpose, resets the attempts
    claim.result = late.result;
    if (claim.result) this.#rememberLateAck(claim); // this claim may have expired too, while the event loop was blocked
    return true;
  }

  /** Acknowledges a message at once, and returns the error if that has not succeeded. */
  tryAck(claim: Claim): Promise<unknown> {
    claim.progress = this.watch.conclude(claim);
    this.#drop(claim);
    return this.#sendAcks([claim], [claim]);
  }

  /** Takes the queued acks for a claim request. If they are too many or have progress, it sends them separately instead. */
  piggybackAcks(): PiggybackedAcks | undefined {
    if (this.#acks.length > MAX_PIGGYBACKED_ACKS || this.#acks.some(hasProgress)) this.#flushAcks();
    const receipts = this.#takeAcks().map(receiptOf);
    if (receipts.length === 0) return undefined;
    const endSpan = traceSettle(this.subscription, "ack", receipts.length);
    return {
      receipts,
      finish: (results, error) => {
        const failure = results?.find((result) => result.error)?.error;
        endSpan?.(failure ? toError(failure) : error);
        this.keeper?.remove(receipts.filter((_, i) => results?.[i] && !results[i].error));
        // A separate request retries the failed acks or reports their errors.
        void this.#settle("ack", receipts.filter((_, i) => !results?.[i] || results[i].error));
      },
    };
  }

  /** Sends the queued acks before they are due, for when no claim request is expected. They wait `linger` milliseconds for more. */
  flushAcksSoon(linger: number): void {
    if (linger === 0) this.#flushAcks();
    else this.#ackTimer ??= setTimeout(() => this.#flushAcks(), linger);
  }

  /**
   * Releases a postponed message. It usually only queues the release, so that the next handlers can start and share the request.
   * It waits for the request if the message is due at once, or if later messages of its key must be released after it.
   * It then returns the error if the request has failed.
   */
  async postpone(claim: Claim, delay: number, hasFollowers: boolean): Promise<unknown> {
    const progress = this.#letGo([claim]);
    if (progress) await progress;
    if (delay === 0 || hasFollowers) return this.#sendPostponements([claim.entry.receipt], delay);
    this.#postponements.add(claim.entry.receipt, delay);
    return undefined;
  }

  /** Releases a message that has failed, and returns the error if that has not succeeded. */
  tryRelease(claim: Claim, fields: ReleaseFields): Promise<unknown> {
    return this.#settle("release", [claim.entry.receipt], fields, this.#letGo([claim]));
  }

  /** Releases messages without counting a delivery, and returns the first error if there is one. */
  releaseUnhandled(claims: Claim[], delay = 0): Promise<unknown> {
    const held = claims.filter((claim) => this.holds(claim));
    return this.#settle("release", held.map(receiptOf), { delay, count_delivery: false }, this.#letGo(held));
  }

  /** Excuses the claims, so that a kill costs no attempt unless a handler has timed out before the stop. A stop calls it repeatedly. */
  async announceStop(): Promise<void> {
    if (this.#isExcusing) return;
    this.#isExcusing = true;
    await this.setExcuse([...this.#held].filter((claim) => !claim.timedOut?.isBeforeStop), true);
    this.#isExcusing = false;
  }

  /** Tells the server that handlers ignore their timeout, unless it knows. A failure is left to the next call. */
  async reportOverdue(claims: Claim[], seconds = this.visibilityTimeout): Promise<void> {
    const unreported = claims.filter((claim) => !claim.isOverdue && this.holds(claim));
    if (this.#isReportingOverdue || unreported.length === 0) return;
    this.#isReportingOverdue = true;
    const options = { signal: this.#aborted.signal, timeout: MAX_TIMEOUT };
    for (const batch of batches(unreported)) {
      try {
        const { results } = await this.watch.extend(batch, { visibility_timeout: seconds, overdue: true }, options);
        for (const [i, claim] of batch.entries()) claim.isOverdue = !results[i]!.error?.retryable;
      } catch (error) {
        for (const claim of batch) claim.isOverdue = !isRetryable(error);
      }
    }
    this.#isReportingOverdue = false;
  }

  /** Makes one attempt. It leaves lost claims to the next extension, because they may just have been settled. */
  async setExcuse(claims: Claim[], isExcused: boolean, seconds = this.visibilityTimeout): Promise<void> {
    const fields = { visibility_timeout: seconds, count_delivery: !isExcused };
    for (const batch of batches(claims.filter((claim) => claim.isExcused !== isExcused))) {
      for (const claim of batch) claim.isExcused = undefined;
      try {
        const { results } = await this.watch.extend(batch, fields, { signal: this.#aborted.signal, timeout: MAX_TIMEOUT });
        for (const [i, claim] of batch.entries()) if (!results[i]!.error?.retryable) claim.isExcused = isExcused;
      } catch (error) {
        if (!isRetryable(error)) for (const claim of batch) claim.isExcused = isExcused; // repeating it cannot help
      }
    }
  }

  /** Whether a handler has succeeded, and its ack is still being sent. */
  get hasFinishedWork(): boolean {
    return this.#acksInFlight + this.#storing.size > 0;
  }

  /** Sends the acks, postponements and extensions that are due, and cancels the handlers of expired claims. */
  maintain(now: number): void {
    if (now >= this.#acksDueAt) this.#flushAcks();
    if (now >= this.#postponements.dueAt) this.#postponements.flush(); // handlers that block the event loop hold up the timer
    this.keeper?.beat();
    this.#adoptExtensions(now);
    const expired = [...this.#held].filter((claim) => now >= claim.expiresAt);
    if (expired.length > 0) this.#lose(expired, this.#expiryError(expired));
    for (const [id, { forgetAt }] of this.#lateAcks) if (now >= forgetAt) this.#lateAcks.delete(id);
    if (!this.#extending && [...this.#held].some((claim) => now >= claim.extendAt)) {
      this.#extending = this.#extendAll().finally(() => (this.#extending = undefined));
    }
  }

  /** Whether an ack or a release is in flight. */
  get isSettling(): boolean {
    return this.#settling.size > 0;
  }

  /** Sends the queued acks and postponements now. */
  flush(): void {
    this.#flushAcks();
    this.#postponements.flush();
  }

  /** Waits for the acks, releases and extensions that are in flight. */
  async waitForRequests(): Promise<void> {
    await Promise.all([...this.#settling.values(), this.#extending]);
  }

  /** Starts to count the messages that cannot be settled, for the report of `close`. */
  stop(awaitsResultTopic = false): void {
    this.#isStopping = true;
    if (!awaitsResultTopic) this.results.stop();
  }

  /** Cancels all current and future requests. */
  abort(): void {
    this.#aborted.abort();
    for (const request of this.#settling.keys()) request.abort();
    this.results.stop();
  }

  /** Waits for the remaining acks and releases, and reports the messages that could not be settled. */
  async close(): Promise<void> {
    this.flush();
    while (this.#settling.size + this.#storing.size > 0) await Promise.all([...this.#settling.values(), ...this.#storing.values()]);
    this.abort();
    this.keeper?.close();
    const count = this.#unsettled.size + this.#held.size;
    await this.#letGo([...this.#held]);
    if (count === 0) return;
    const message = `the consumer stopped before it could acknowledge or release ${count} message(s), whose claims are left to expire`;
    this.subscription.warn(toError({ code: "unsettled", message, details: { count } }));
  }

  #drop(claim: Claim): void {
    this.#held.delete(claim);
    this.watch.remove(claim);
  }

  /** Drops claims whose messages return. If it returns a promise, that is for their last progress, which needs the claims to be live. */
  #letGo(claims: Claim[]): Promise<void> | undefined {
    for (const claim of claims) this.#held.delete(claim);
    return this.watch.finish(claims);
  }

  /** Takes over what the keeper has extended while the event loop was blocked. The next extension is due at once, and finds any cancel. */
  #adoptExtensions(now: number): void {
    const extended = this.keeper?.takeExtensions();
    if (!extended) return;
    for (const claim of this.#held) claim.expiresAt = Math.max(claim.expiresAt, now + (extended.get(receiptOf(claim)) ?? -Infinity));
  }

  #rememberLateAck(claim: Claim): void {
    const { entry: { id, attempt }, result } = claim;
    claim.isLate = true;
    this.#lateAcks.set(id, { attempt, forgetAt: performance.now() + 1000 * LATE_ACK_MEMORY * this.visibilityTimeout, result });
  }

  /** Returns the plain acks, and sends those with results, which no claim request can carry. */
  #takeAcks(): Claim[] {
    this.results.flush();
    clearTimeout(this.#ackTimer);
    this.#ackTimer = undefined;
    this.#acksDueAt = Infinity;
    return this.#acks.splice(0);
  }

  #flushAcks(): void {
    const claims = this.#takeAcks();
    for (const batch of batches(claims, claims.some(hasProgress) ? MAX_VALUES : undefined)) void this.#sendAcks(batch);
  }

  #sendAcks(claims: Claim[], extended?: Claim[]): Promise<unknown> {
    return this.#track(async (signal) => {
      const fields = claims.some(hasProgress) ? await progressOf(claims) : {};
      return this.#settleBatch("ack", claims.map(receiptOf), fields, signal, extended);
    });
  }

  #sendPostponements(receipts: string[], delay: number): Promise<unknown> {
    return this.#settle("release", receipts, { reason: REASON_POSTPONED, delay, count_delivery: false });
  }

  /** Acknowledges or releases messages once `progress` is sent, and returns the first error if there is one. */
  async #settle(action: "ack" | "release", receipts: string[], fields: Json = {}, progress?: Promise<void>): Promise<unknown> {
    const settle = async (batch: string[], signal: AbortSignal): Promise<unknown> => {
      if (progress) await progress;
      return this.#settleBatch(action, batch, fields, signal);
    };
    const requests = Array.from(batches(receipts), (batch) => this.#track((signal) => settle(batch, signal)));
    return (await Promise.all(requests)).find(Boolean);
  }

  /** Sends a request that `abort` cancels, and that counts as in flight. */
  #track<T>(send: (signal: AbortSignal) => Promise<T>): Promise<T> {
    const request = new AbortController();
    if (this.#aborted.signal.aborted) request.abort();
    const result = send(request.signal).finally(() => this.#settling.delete(request));
    this.#settling.set(request, result.catch(() => {}));
    return result;
  }

  #sendResults(claims: Claim[]): Promise<unknown[]> {
    const results = claims.map((claim) => ({ receipt: receiptOf(claim), ...claim.result!.fields }));
    return this.#track(async (signal) => {
      const endSpan = traceSettle(this.subscription, "ack", claims.length);
      try {
        const fields = claims.some(hasProgress) ? { results, ...(await progressOf(claims)) } : { results };
        const response = await this.#sendWithRetries("ack", claims.map(receiptOf), fields, signal, claims);
        const errors = errorsOf(response);
        endSpan?.(errors.find(Boolean));
        return errors;
      } catch (error) {
        endSpan?.(error);
        throw error;
      }
    });
  }

  async #finishResult(claim: Claim, error: unknown, fail: (error: unknown) => Promise<unknown>): Promise<Stored> {
    claim.result = undefined;
    this.keeper?.remove([receiptOf(claim)]);
    if (isRefusal(error)) {
      this.#lateAcks.delete(claim.entry.id); // the next delivery must run the handler
      return { isStored: false, error: await fail(error) };
    }
    if (error && error !== this.#lastResultError && !this.#aborted.signal.aborted) this.subscription.warn(error);
    this.#lastResultError = error;
    // Only a stop ends the wait for the result topic, and the message is not at fault.
    if (isResultBlocked(error)) return { isStored: false, error: await this.releaseUnhandled([claim]) };
    this.#drop(claim);
    if (error && this.#isStopping) this.#unsettled.add(receiptOf(claim));
    return { isStored: !error, error };
  }

  async #settleBatch(action: "ack" | "release", receipts: string[], fields: Json, signal: AbortSignal, claims: Claim[] = []): Promise<unknown> {
    const endSpan = traceSettle(this.subscription, action, receipts.length);
    let errors: unknown[];
    if (action === "ack") this.#acksInFlight++;
    try {
      errors = errorsOf(await this.#sendWithRetries(action, receipts, fields, signal, claims));
    } catch (error) {
      errors = receipts.map(() => error);
    }
    if (action === "ack") this.#acksInFlight--;
    this.keeper?.remove(receipts);
    if (this.#isStopping) {
      for (const [i, receipt] of receipts.entries()) {
        if (errors[i]) this.#unsettled.add(receipt);
        else this.#unsettled.delete(receipt);
      }
    }
    const distinct = [...new Set(errors.filter(Boolean))];
    if (!signal.aborted) for (const error of distinct) this.subscription.warn(error);
    endSpan?.(distinct[0]);
    return distinct[0];
  }

  /** Retries for as long as the claims may last, even if the client's `retry_for` is shorter. `extended` are those that may outlast a visibility timeout. */
  async #sendWithRetries(action: "ack" | "release", receipts: string[], fields: Json, signal: AbortSignal, extended: Claim[]): Promise<Results> {
    // The first timeout leaves time for a retry within the claim. Later ones are longer, in case the server is only slow.
    const firstTimeout = Math.min(Math.max(this.visibilityTimeout / 4, MIN_SETTLE_TIMEOUT), MAX_TIMEOUT);
    let failures = 0;
    const attempt = async (limit: number): Promise<Results> => {
      try {
        const timeout = Math.min(firstTimeout * (failures + 1), limit);
        const response = await this.subscription.update(action, receipts, fields, { signal, timeout });
        return fields.results ? withoutBlockedRetries(response) : response;
      } catch (error) {
        if (fields.results && (error instanceof TooLargeError || isResultBlocked(error))) throw Object.assign(error, { retryable: false });
        if (failures === 0 && isRetryable(error) && !this.#isStopping) this.subscription.warn(error);
        failures++;
        throw error;
      }
    };
    const mayRepeat = (): boolean => !signal.aborted && extended.some((claim) => performance.now() < claim.expiresAt);
    for (let rounds = 0; ; rounds++) {
      try {
        const response = await retryBatch(Math.max(this.subscription.connection.retryFor, this.visibilityTimeout), attempt, signal);
        if (!response.results.some(({ error }) => error?.retryable) || !mayRepeat()) return response;
      } catch (error) {
        if (!isRetryable(error) || !mayRepeat()) throw error;
      }
      await sleep(backoffDelay(rounds), signal);
    }
  }

  async #extendAll(): Promise<void> {
    for (const batch of batches([...this.#held])) await this.#extend(batch);
    this.keeper?.updateRoutes();
  }

  /** Makes one attempt, whose timeout leaves time for another before the first of the claims expires. */
  async #extend(claims: Claim[]): Promise<void> {
    const { signal } = this.#aborted;
    const sentAt = performance.now();
    const duration = 1000 * this.visibilityTimeout;
    const remaining = Math.min(...claims.map((claim) => claim.expiresAt)) - sentAt;
    const timeout = Math.min(Math.max(remaining / 2 / 1000, MIN_EXTEND_TIMEOUT), MAX_TIMEOUT);
    for (const claim of claims) claim.extendAt = sentAt + duration / 20; // the time of the next attempt if this one fails
    try {
      const fields = { visibility_timeout: this.visibilityTimeout };
      const { results } = await this.watch.extend(claims, fields, { signal, timeout });
      for (const [i, claim] of claims.entries()) {
        const { error } = results[i]!;
        if (!error) {
          claim.extendAt = sentAt + duration / 3;
          claim.expiresAt = Math.max(claim.expiresAt, sentAt + duration); // the keeper may have extended it since
          claim.hasFailedExtension = false;
        } else if (error.retryable) {
          recordFailedExtension(claim);
        } else if (this.#storing.has(claim)) {
          this.#drop(claim); // its ack has probably succeeded meanwhile, and otherwise reports the loss
        } else if (this.holds(claim)) {
          this.#lose([claim], toError(error));
        }
      }
    } catch (error) {
      for (const claim of claims) recordFailedExtension(claim);
      if (!signal.aborted) this.subscription.warn(error);
    }
  }

  #expiryError(claims: Claim[]): SpillwayError {
    const hasFailed = claims.some((claim) => claim.hasFailedExtension);
    const cause = hasFailed ? "" : `, ${BLOCKED_HINT} (now ${this.visibilityTimeout} s)`;
    const message = `the claims of ${claims.length} message(s) expired before they could be extended${cause}`;
    return toError({ code: "claim_lost", message, details: { count: claims.length } });
  }

  #lose(claims: Claim[], error: SpillwayError): void {
    this.keeper?.remove(claims.map(receiptOf));
    for (const claim of claims) {
      this.#drop(claim);
      claim.cancellation.loseClaim(error);
    }
    this.subscription.warn(error);
  }
}
