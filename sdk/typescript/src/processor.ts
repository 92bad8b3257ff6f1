// One attempt to handle a message, and the release of the message if the attempt fails.
import type { Claim, Claims, Stored } from "./claims.js";
import type { ConsumerOptions } from "./consumer-options.js";
import { ClaimLostError, InvalidArgumentError, isRetryable, JobCancelledError, type SpillwayError, toError } from "./errors.js";
import { type Message, type OnProgress, toMessage } from "./messages.js";
import { GENERATOR_ERROR, runHandlerChain } from "./middleware.js";
import { type Backoff, becomesDeadLetter, DeadLetter, decide, isDecision } from "./outcomes.js";
import type { Strings } from "./platform.js";
import { callHook, type FailedAttempt, logFailure } from "./report.js";
import type { Result } from "./result.js";
import { stackTraceOf } from "./stack-trace.js";
import type { Subscription } from "./subscription.js";
import { traceProcess, traceResult } from "./tracing.js";

const DOWNLOAD_RETRY_DELAY = 1;

/** The object store has failed to return a body, for a reason that says nothing about the message. */
class DownloadUnavailableError extends Error {}

/** The consumer has stopped while the upload of a result was waiting for the result topic. */
class UploadStoppedError extends Error {}

/** The handler has not run if the message was "skipped", or if its claim was "lost" while it waited. */
export type Outcome = "handled" | "skipped" | "lost" | { error: unknown };

/** How a trigger's target deviates from a consumer. */
export interface TargetPolicy {
  /** Returns the size above which a result is uploaded. */
  inlineBytes?(): number;
  /** Why no request can be sent to Spillway, so that there are neither uploads nor progress. */
  noAddress?: string;
  /** A job that was handed off gets its result elsewhere. `onIgnoredResult` is called if its handler returns a Result nevertheless. */
  isHandedOff?(): boolean;
  onIgnoredResult?(): void;
}

/** Calls a consumer's middleware and handler. `abort` receives an error that must end the consumer. */
export class Processor<T> {
  readonly #downloading = new Set<Claim>();
  #isStopping = false;
  #awaitsResultTopic = true;

  constructor(
    readonly subscription: Subscription,
    readonly claims: Claims,
    readonly settings: Backoff | undefined,
    readonly options: ConsumerOptions<T>,
    readonly abort: (error: unknown) => void,
    readonly policy: TargetPolicy = {},
  ) {}

  /** Makes one attempt. Unless the body needs a download, the handler starts synchronously, so the caller notices if it blocks. */
  async attempt(claim: Claim): Promise<Outcome> {
    if (!this.claims.holds(claim)) return "lost";
    if (this.#skipIfExpired(claim)) return "skipped";
    const { entry, cancellation } = claim;
    try {
      const message = toMessage<T>(this.subscription.originOf(entry), entry, cancellation, this.#progressOf(claim));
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
      this.abort(new TypeError(GENERATOR_ERROR));
      return "skipped";
    } catch (error) {
      return error instanceof UploadStoppedError ? "skipped" : { error };
    }
  }

  /** Acknowledges a message with its result, and fails the message if the server refuses that. */
  storeResult(claim: Claim): Promise<Stored> {
    return this.claims.storeResult(claim, (error) => this.fail(claim, error));
  }

  /**
   * Releases a message whose handler has thrown, and reports the attempt unless the handler has postponed the message.
   * A cancelled job is acknowledged instead. It returns the error of a request that has failed.
   */
  async fail(claim: Claim, error: unknown, hasFollowers = false): Promise<unknown> {
    if (claim.cancellation.isJobCancelled) return this.claims.holds(claim) ? this.claims.tryAck(claim) : undefined;
    if (error instanceof DownloadUnavailableError) {
      this.subscription.warn(error.cause);
      return this.claims.releaseUnhandled([claim], DOWNLOAD_RETRY_DELAY); // an outage must not dead-letter a good message
    }
    const decision = decide(error, claim.entry.attempt, this.settings, this.options);
    if (decision.action !== "postpone") this.reportFailure(claim, error);
    if (!this.claims.holds(claim)) return undefined;
    const { action, reason, delay, backoff } = decision;
    if (action === "postpone") return this.claims.postpone(claim, delay ?? 0, hasFollowers);
    const stack_trace = (this.options.stack_traces ?? true) ? stackTraceOf(error) : undefined;
    if (action === "dead_letter") {
      const failure = await this.claims.tryRelease(claim, { reason, stack_trace, dead_letter: true });
      if (!failure) return undefined;
      if (failure instanceof ClaimLostError) return failure;
      this.#warnAbout(claim, "dead_letter_unusable", "could not be moved to a dead-letter topic, so it is released as a failure");
    } else if (delay !== undefined) {
      const failure = await this.claims.tryRelease(claim, { reason, stack_trace, delay });
      if (!(failure instanceof InvalidArgumentError)) return failure; // if the server rejects the delay, the backoff applies
    }
    return this.claims.tryRelease(claim, { reason, stack_trace, delay: backoff });
  }

  /** Passes a failed attempt to the application's hook, or logs it. */
  reportFailure(claim: Claim, error: unknown): void {
    if (claim.cancellation.isJobCancelled) return;
    const { id, attempt, last_attempt } = claim.entry;
    const action = last_attempt || error instanceof DeadLetter ? "dead_letter" : "retry";
    const failed: FailedAttempt = { topic: this.subscription.topic, subscription: this.subscription.name, id, attempt, action };
    if (this.options.on_failure) return callHook("on_failure", () => this.options.on_failure?.(error, failed));
    const isReported = error === claim.cancellation.reason; // a cancellation is reported when it happens
    if (this.options.warn) {
      if (!isReported) this.subscription.warn(error);
      // The error alone does not tell this hook what becomes of the message.
      if (last_attempt) this.#warnAbout(claim, "dead_lettered", `failed its last attempt (${attempt}) and goes to the dead-letter topic`);
    } else if (!isReported || last_attempt) {
      logFailure(failed, isDecision(error) ? error.message : error);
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
    let hasRun = true;
    const work: Parameters<typeof traceProcess>[2] = async (span) => {
      const onResult = (result: Result): Promise<void> => this.#encodeResult(claim, result, traceResult(entry.headers, span));
      hasRun = await runHandlerChain(this.options, message, { cancellation, features, warn: this.subscription.warn, startTimeout, isHandedOff, onResult });
    };
    await traceProcess(this.subscription, entry, work, (error) => !cancellation.isJobCancelled && becomesDeadLetter(error, entry.last_attempt));
    return hasRun;
  }

  #progressOf(claim: Claim): OnProgress | undefined {
    if (!claim.features.jobs) return undefined;
    const { noAddress } = this.policy;
    return (progress) => {
      if (noAddress) throw toError({ code: "no_endpoint", message: `progress cannot be reported, because ${noAddress}` });
      this.claims.watch.report(claim, progress);
    };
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
      throw isRetryable(error) ? new DownloadUnavailableError(error.message, { cause: error }) : error;
    } finally {
      this.#downloading.delete(claim);
    }
  }

  #startTimeout({ entry: { id }, cancellation }: Claim): ReturnType<typeof setTimeout> | undefined {
    const { timeout } = this.options;
    if (timeout === undefined) return undefined;
    return setTimeout(() => {
      const error = toError({ code: "handler_timeout", message: `the handler exceeded its timeout of ${timeout} s`, details: { id } });
      cancellation.cancel(error);
      this.subscription.warn(error); // now, because the handler may never return
    }, 1000 * timeout);
  }

  /** An expired message is released rather than acknowledged, so that it is not lost if the server considers it valid. */
  #skipIfExpired(claim: Claim): boolean {
    if (claim.ttlEndsAt === Infinity || performance.now() < claim.ttlEndsAt) return false;
    this.#warnAbout(claim, "expired", "expired while it waited for a handler");
    return true;
  }

  #warnAbout({ entry: { id } }: Claim, code: string, text: string): void {
    this.subscription.warn(toError({ code, message: `message ${id} ${text}`, details: { id } }));
  }
}
