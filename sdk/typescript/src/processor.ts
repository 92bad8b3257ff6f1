// One attempt to handle a message, and the release of the message if the attempt fails.
import type { Claim, Claims, ReleaseFields, Stored } from "./claims.js";
import type { ConsumerOptions } from "./consumer-options.js";
import { ClaimLostError, InvalidArgumentError, isRetryable, JobCancelledError, type SpillwayError, toError } from "./errors.js";
import { jobIdOf, reportedId } from "./job-id.js";
import { type Message, type OnProgress, temporaryFailureOf, toMessage } from "./messages.js";
import { GENERATOR_ERROR, runHandlerChain } from "./middleware.js";
import { type Backoff, becomesDeadLetter, DeadLetter, decide, GiveBack, isDecision, Postpone, REASON_INTERRUPTED, StoppedError } from "./outcomes.js";
import type { Strings } from "./platform.js";
import { callHook, type FailedAttempt, logFailure } from "./report.js";
import type { Result } from "./result.js";
import { stackTraceOf } from "./stack-trace.js";
import type { Stop } from "./stop.js";
import type { Subscription } from "./subscription.js";
import { Crowding } from "./temporary-space.js";
import { traceProcess, traceResult } from "./tracing.js";

// The seconds after which a message returns if the object store, or the temporary folder, could not take its body.
const DOWNLOAD_RETRY_DELAY = 1;
const TEMPORARY_RETRY_DELAY = 5;

/** All handlers of a process share the temporary folder. */
const crowding = new Crowding();

/** The consumer has stopped while the upload of a result was waiting for the result topic. */
class UploadStoppedError extends Error {}

/** The handler has not run if the message was "skipped", or if its claim was "lost" while it waited. */
export type Outcome = "handled" | "skipped" | "lost" | { error: unknown };

/** How a failed message is released. `fallback` applies if the server refuses the delay or dead letter that the handler has asked for. */
export type Release = { fields: ReleaseFields; fallback?: ReleaseFields };

/** How a trigger's target deviates from a consumer. */
export interface TargetPolicy {
  /** Returns the size above which a result is uploaded. */
  inlineBytes?(): number;
  /** Why no request can be sent to Spillway, so that there are no uploads. */
  noAddress?: string;
  /** A job that was handed off gets its result elsewhere. `onIgnoredResult` is called if its handler returns a Result nevertheless. */
  isHandedOff?(): boolean;
  onIgnoredResult?(): void;
}

/** What a handler runs in. A function has no `stop`. `abort` ends a consumer with an error; a trigger's target cannot end. */
export type Host = { stop?: Stop; abort?: (error: unknown) => void };

/** Calls a consumer's middleware and handler. */
export class Processor<T> {
  readonly #downloading = new Set<Claim>();
  #isStopping = false;
  #awaitsResultTopic = true;

  constructor(
    readonly subscription: Subscription,
    readonly claims: Claims,
    readonly settings: Backoff | undefined,
    readonly options: ConsumerOptions<T>,
    readonly host: Host,
    readonly policy: TargetPolicy = {},
  ) {}

  /** Makes one attempt. Unless the body needs a download, the handler starts synchronously, so the caller notices if it blocks. */
  async attempt(claim: Claim): Promise<Outcome> {
    if (!this.claims.holds(claim)) return "lost";
    if (this.#skipIfExpired(claim)) return "skipped";
    const { entry, cancellation } = claim;
    let message: Message<T> | undefined;
    this.claims.keeper?.start(entry.receipt);
    crowding.running++;
    try {
      message = toMessage<T>(this.subscription.originOf(entry), entry, cancellation, { onProgress: this.#progressOf(claim), stop: this.host.stop });
      message.topic = this.subscription.topic;
      message.subscription = this.subscription.name;
      message.last_attempt = entry.last_attempt ?? false;
      if (entry.reference && (this.options.download ?? true)) {
        await this.#download(claim, message);
        if (this.#isStopping || this.#skipIfExpired(claim)) return "skipped";
      }
      if (cancellation.isJobCancelled) return { error: cancellation.reason };
      const hasRun = await this.#callHandler(claim, message);
      if (hasRun) return "handled";
      // Every message would fail the same way, so do not count a delivery.
      this.host.abort?.(new TypeError(GENERATOR_ERROR));
      return "skipped";
    } catch (error) {
      return error instanceof UploadStoppedError ? "skipped" : { error: this.#blame(claim, message, error) };
    } finally {
      crowding.running--;
    }
  }

  /** Acknowledges a message with its result, and fails the message if the server refuses that. */
  storeResult(claim: Claim): Promise<Stored> {
    return this.claims.storeResult(claim, (error) => this.fail(claim, error));
  }

  /** Returns whether a failure would count, unless a stop turns out to have begun. The caller then waits for the stop's grace. */
  needsGrace(claim: Claim, error: unknown): boolean {
    const isRequested = error instanceof GiveBack || error instanceof Postpone || error instanceof DeadLetter;
    return this.host.stop?.hasBegun === false && !isRequested && !claim.cancellation.reason;
  }

  /**
   * Reports a failed attempt and releases its message. A cancelled job is acknowledged instead.
   * It returns the error of a request that has failed.
   */
  async fail(claim: Claim, error: unknown, hasFollowers = false): Promise<unknown> {
    if (claim.cancellation.isJobCancelled) return this.claims.holds(claim) ? this.claims.tryAck(claim) : undefined;
    const { fields, fallback } = this.conclude(claim, error);
    if (!this.claims.holds(claim)) return undefined;
    if (error instanceof Postpone) return this.claims.postpone(claim, fields.delay ?? 0, hasFollowers);
    const failure = await this.claims.tryRelease(claim, fields);
    const isRefused = fields.dead_letter ? failure && !(failure instanceof ClaimLostError) : failure instanceof InvalidArgumentError;
    if (!fallback || !isRefused) return failure;
    if (fields.dead_letter) this.#warnAbout(claim, "dead_letter_unusable", "could not be moved to a dead-letter topic, so it is released as a failure");
    return this.claims.tryRelease(claim, fallback);
  }

  /** Reports a failed attempt, unless it was postponed or interrupted, and returns how to release its message. */
  conclude(claim: Claim, error: unknown): Release {
    if (error instanceof StoppedError) return { fields: { reason: REASON_INTERRUPTED, delay: 0, count_delivery: false } };
    if (error instanceof GiveBack) {
      this.subscription.warn(error.cause);
      return { fields: { delay: error.delay, count_delivery: false } };
    }
    const { action, reason, delay, backoff } = decide(error, claim.entry.attempt, this.settings, this.options);
    if (action === "postpone") return { fields: { reason, delay, count_delivery: false } };
    this.#reportFailure(claim, error);
    const stack_trace = (this.options.stack_traces ?? true) ? stackTraceOf(error) : undefined;
    const plain = this.#isExcused(claim) ? { reason, delay: 0, count_delivery: false } : { reason, stack_trace, delay: backoff };
    if (action === "dead_letter") return { fields: { reason, stack_trace, dead_letter: true }, fallback: plain };
    return delay === undefined ? { fields: plain } : { fields: { ...plain, delay }, fallback: plain };
  }

  /** Passes a failed attempt to the application's hook, or logs it. */
  #reportFailure(claim: Claim, error: unknown): void {
    const { id, attempt } = claim.entry;
    const isLast = claim.entry.last_attempt && !this.#isExcused(claim);
    const action = becomesDeadLetter(error, isLast) ? "dead_letter" : "retry";
    const failed: FailedAttempt = { topic: this.subscription.topic, subscription: this.subscription.name, id, jobId: jobIdOf(claim.entry), attempt, action };
    if (this.options.on_failure) return callHook("on_failure", () => this.options.on_failure?.(error, failed));
    const isReported = error === claim.cancellation.reason; // a cancellation is reported when it happens
    if (this.options.warn) {
      if (!isReported) this.subscription.warn(error);
      // The error alone does not tell this hook what becomes of the message.
      if (isLast) this.#warnAbout(claim, "dead_lettered", `failed its last attempt (${attempt}) and goes to the dead-letter topic`);
    } else if (!isReported || isLast) {
      logFailure({ ...failed, id: reportedId(claim) }, isDecision(error) ? error.message : error);
    }
  }

  /** Cancels the downloads for handlers that have not started. */
  stop(awaitsResultTopic: boolean): void {
    this.#isStopping = true;
    this.#awaitsResultTopic = awaitsResultTopic;
    for (const { cancellation } of this.#downloading) cancellation.cancel(new Error("the consumer has stopped"));
  }

  /** Calls the middleware and the handler, and returns false if one of them is a generator function. */
  async #callHandler(claim: Claim, message: Message<T>): Promise<boolean> {
    const { entry, features, cancellation } = claim;
    const { isHandedOff } = this.policy;
    const startTimeout = (): ReturnType<typeof setTimeout> | undefined => this.#startTimeout(claim);
    const isExcused = (): boolean => this.#isExcused(claim);
    let hasRun = true;
    const work: Parameters<typeof traceProcess>[2] = async (span) => {
      const onResult = (result: Result): Promise<void> => this.#encodeResult(claim, result, traceResult(entry.headers, span));
      const attempt = { cancellation, features, warn: this.subscription.warn, isExcused, startTimeout, isHandedOff, onResult };
      hasRun = await runHandlerChain(this.options, message, attempt);
    };
    const isGivenBack = (): boolean => (temporaryFailureOf(message)?.details.verdict ?? "never_fits") !== "never_fits";
    await traceProcess(this.subscription, { id: reportedId(claim), headers: entry.headers }, work, (error) => !isGivenBack() && this.#becomesDeadLetter(claim, error));
    return hasRun;
  }

  /** Returns what an attempt fails with. A handler that has got no temporary file has probably failed for that reason, whatever it throws. */
  #blame({ entry, cancellation }: Claim, message: Message<T> | undefined, error: unknown): unknown {
    const failure = temporaryFailureOf(message);
    if (!failure || cancellation.reason) return error;
    const reviewed = crowding.review(this.subscription.nameOf(entry), failure);
    const { verdict } = reviewed.details;
    if (verdict === "never_fits") return reviewed === failure ? error : reviewed;
    if (verdict === "crowded" || !this.host.abort) return new GiveBack(failure, TEMPORARY_RETRY_DELAY);
    this.host.abort(failure);
    return new GiveBack(failure, 0);
  }

  #isExcused({ timedOut }: Claim): boolean {
    return Boolean(this.host.stop?.hasBegun) && !timedOut?.isBeforeStop;
  }

  #becomesDeadLetter(claim: Claim, error: unknown): boolean {
    return !claim.cancellation.isJobCancelled && becomesDeadLetter(error, claim.entry.last_attempt && !this.#isExcused(claim));
  }

  #progressOf(claim: Claim): OnProgress | undefined {
    return claim.features.jobs ? (progress) => this.claims.watch.report(claim, progress) : undefined;
  }

  async #encodeResult(claim: Claim, result: Result, trace?: Strings): Promise<void> {
    if (this.policy.isHandedOff?.()) return this.policy.onIgnoredResult?.();
    const { entry, cancellation } = claim;
    const onBlocked = (error: SpillwayError): void => {
      if (!this.#awaitsResultTopic) throw new UploadStoppedError();
      this.claims.results.reportBlocked(error);
    };
    const options = { inlineBytes: this.policy.inlineBytes?.(), uploadRefusal: this.policy.noAddress, trace, cancellation, onBlocked };
    try {
      claim.result = await this.subscription.encodeResult(entry, result, options);
    } catch (error) {
      if (error instanceof JobCancelledError) cancellation.cancelJob(error);
      throw error;
    }
    if (cancellation.failure) throw cancellation.failure;
  }

  async #download(claim: Claim, message: Message<T>): Promise<void> {
    this.#downloading.add(claim);
    try {
      await message.bytes();
    } catch (error) {
      if (this.#isStopping) return;
      throw isRetryable(error) ? new GiveBack(error, DOWNLOAD_RETRY_DELAY) : error;
    } finally {
      this.#downloading.delete(claim);
    }
  }

  #startTimeout(claim: Claim): ReturnType<typeof setTimeout> | undefined {
    const { timeout } = this.options;
    if (timeout === undefined) return undefined;
    return setTimeout(() => {
      const error = toError({ code: "handler_timeout", message: `the handler exceeded its timeout of ${timeout} s`, details: { id: reportedId(claim) } });
      claim.timedOut = { isBeforeStop: !this.host.stop?.hasBegun };
      claim.cancellation.cancel(error);
      this.subscription.warn(error); // now, because the handler may never return
    }, 1000 * timeout);
  }

  /** An expired message is released rather than acknowledged, so that it is not lost if the server considers it valid. */
  #skipIfExpired(claim: Claim): boolean {
    if (claim.ttlEndsAt === Infinity || performance.now() < claim.ttlEndsAt) return false;
    this.#warnAbout(claim, "expired", "expired while it waited for a handler");
    return true;
  }

  #warnAbout(claim: Claim, code: string, text: string): void {
    const id = reportedId(claim);
    this.subscription.warn(toError({ code, message: `message ${id} ${text}`, details: { id } }));
  }
}
