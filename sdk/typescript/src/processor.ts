// One attempt to handle a message, and the release of the message if the attempt fails.
import type { Claim, Claims, Stored } from "./claims.js";
import type { ConsumerOptions } from "./consumer-options.js";
import { ClaimLostError, InvalidArgumentError, isRetryable, type SpillwayError, toError } from "./errors.js";
import { type Message, toMessage } from "./messages.js";
import { GENERATOR_ERROR, runHandlerChain } from "./middleware.js";
import { type Backoff, becomesDeadLetter, DeadLetter, decide, isDecision } from "./outcomes.js";
import { callHook, type FailedAttempt, logFailure } from "./report.js";
import { type EncodeOptions, type Result } from "./result.js";
import { stackTraceOf } from "./stack-trace.js";
import type { Subscription } from "./subscription.js";
import { traceProcess } from "./tracing.js";

const DOWNLOAD_RETRY_DELAY = 1;

/** The object store has failed to return a body, for a reason that says nothing about the message. */
class DownloadUnavailableError extends Error {}

/** The consumer has stopped while the upload of a result was waiting for the result topic. */
class UploadStoppedError extends Error {}

/** The handler has not run if the message was "skipped", or if its claim was "lost" while it waited. */
export type Outcome = "handled" | "skipped" | "lost" | { error: unknown };

/** How a trigger's target deviates from a consumer in its handling of a result. */
export type ResultPolicy = Pick<EncodeOptions, "inlineBytes" | "uploadRefusal"> & { isIgnored?(): boolean };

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
    readonly resultPolicy: ResultPolicy = {},
  ) {}

  /** Makes one attempt. Unless the body needs a download, the handler starts synchronously, so the caller notices if it blocks. */
  async attempt(claim: Claim): Promise<Outcome> {
    if (!this.claims.holds(claim)) return "lost";
    if (this.#skipIfExpired(claim)) return "skipped";
    try {
      const message = toMessage<T>(this.subscription.originOf(claim.entry), claim.entry, claim.cancellation);
      message.topic = this.subscription.topic;
      message.subscription = this.subscription.name;
      message.last_attempt = claim.entry.last_attempt ?? false;
      if (claim.entry.reference && (this.options.download ?? true)) {
        await this.#download(claim, message);
        if (this.#isStopping || this.#skipIfExpired(claim)) return "skipped";
      }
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
   * It returns the error of a release that has failed.
   */
  async fail(claim: Claim, error: unknown, hasFollowers = false): Promise<unknown> {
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
    const { entry, cancellation } = claim;
    const onResult = (result: Result): Promise<void> => this.#encodeResult(claim, result);
    const chain = { cancellation, warn: this.subscription.warn, startTimeout: () => this.#startTimeout(claim), onResult };
    let hasRun = true;
    const work = async (): Promise<void> => {
      hasRun = await runHandlerChain(this.options, message, chain);
    };
    await traceProcess(this.subscription, entry, work, (error) => becomesDeadLetter(error, entry.last_attempt));
    return hasRun;
  }

  async #encodeResult(claim: Claim, result: Result): Promise<void> {
    if (this.resultPolicy.isIgnored?.()) return;
    const { entry, cancellation } = claim;
    const onBlocked = (error: SpillwayError): void => {
      if (!this.#awaitsResultTopic) throw new UploadStoppedError();
      this.claims.results.reportBlocked(error);
    };
    claim.result = await this.subscription.encodeResult(entry, result, { ...this.resultPolicy, cancellation, onBlocked });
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
