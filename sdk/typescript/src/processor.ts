// One attempt to handle a message, and the release of the message if the attempt fails.
import type { Claim, Claims } from "./claims.js";
import type { ConsumerOptions } from "./consumer-options.js";
import { describeError, InvalidArgumentError, isRetryable, toError } from "./errors.js";
import { type Message, toMessage } from "./messages.js";
import { runMiddleware } from "./middleware.js";
import { platform } from "./platform.js";
import { callHook, type FailedAttempt, logFailure } from "./report.js";
import type { SubscriptionSettings } from "./schemas.js";
import { stackTraceOf } from "./stack-trace.js";
import type { Subscription } from "./subscription.js";
import { traceProcess } from "./tracing.js";
import { typeTag } from "./validate.js";

const DOWNLOAD_RETRY_DELAY = 1;
const MAX_BACKOFF = 600;
const MAX_RETRY_DELAY = 43_200;
const MAX_REASON_BYTES = 256;

/** A handler throws this to have the message redelivered in `after` seconds, overriding the backoff. The limit is 12 hours. */
export class Retry extends Error {
  constructor(readonly after: number) {
    super(`retry after ${after} s`);
  }
}

/** A handler throws this to move the message to the dead-letter topic immediately. Without such a topic, it is retried. */
export class DeadLetter extends Error {}

/** The object store has failed to return a body, for a reason that says nothing about the message. */
class DownloadUnavailableError extends Error {}

/** The handler has not run if the message was "skipped", or if its claim was "lost" while it waited. */
type Outcome = "handled" | "skipped" | "lost" | { error: unknown };

/** Detects the result of a generator function, which returns before any of its code has run. */
const isGenerator = (result: unknown): boolean => typeTag(result).endsWith("Generator");

const isDecision = (error: unknown): error is Retry | DeadLetter => error instanceof Retry || error instanceof DeadLetter;

function failureReason(error: unknown): string {
  const reason = isDecision(error) ? error.message : describeError(error);
  // In streaming mode, the decoder omits a character that is cut off.
  return new TextDecoder().decode(platform.fromText(reason).subarray(0, MAX_REASON_BYTES), { stream: true });
}

/** Calls a consumer's middleware and handler. `abort` receives an error that must end the consumer. */
export class Processor<T> {
  readonly #downloading = new Set<Claim>();
  #isStopping = false;

  constructor(
    readonly subscription: Subscription,
    readonly claims: Claims,
    readonly settings: SubscriptionSettings,
    readonly options: ConsumerOptions<T>,
    readonly abort: (error: unknown) => void,
  ) {}

  /** Makes one attempt. Unless the body needs a download, the handler starts synchronously, so the caller notices if it blocks. */
  async attempt(claim: Claim): Promise<Outcome> {
    if (!this.claims.holds(claim)) return "lost";
    if (this.#skipIfExpired(claim)) return "skipped";
    try {
      const message = toMessage<T>(this.subscription.client, claim.entry, claim.cancellation);
      message.topic = this.subscription.topic;
      message.subscription = this.subscription.name;
      if (claim.entry.reference && (this.options.download ?? true)) {
        await this.#download(claim, message);
        if (this.#isStopping || this.#skipIfExpired(claim)) return "skipped";
      }
      const hasRun = await this.#callHandler(claim, message);
      if (hasRun) return "handled";
      // Every message would fail the same way, so do not count a delivery.
      this.abort(new TypeError("the handler returned a generator instead of doing its work: do not yield"));
      return "skipped";
    } catch (error) {
      return { error };
    }
  }

  /** Reports a failed attempt, and releases its message. */
  async fail(claim: Claim, error: unknown): Promise<void> {
    if (error instanceof DownloadUnavailableError) {
      this.subscription.warn(error.cause);
      return this.claims.releaseUnhandled([claim], DOWNLOAD_RETRY_DELAY); // an outage must not dead-letter a good message
    }
    this.#reportFailure(claim, error);
    if (!this.claims.holds(claim)) return;
    const reason = failureReason(error);
    const stack_trace = (this.options.stack_traces ?? true) ? stackTraceOf(error) : undefined;
    if (error instanceof DeadLetter) {
      const failure = await this.claims.tryRelease(claim, { reason, stack_trace, dead_letter: true });
      if (!failure) return;
      this.#warnAbout(claim, "dead_letter_unusable", "could not be moved to a dead-letter topic, so it will be retried");
    } else if (error instanceof Retry && !Number.isNaN(Number(error.after))) {
      if (error.after > MAX_RETRY_DELAY) {
        this.#warnAbout(claim, "retry_delay_clamped", `will be retried after the limit of ${MAX_RETRY_DELAY} s, not ${error.after} s`);
      }
      const failure = await this.claims.tryRelease(claim, { reason, stack_trace, delay: Math.min(error.after, MAX_RETRY_DELAY) });
      if (!(failure instanceof InvalidArgumentError)) return; // if the server rejects the delay, the backoff applies
    }
    const useDefault = this.settings.backoff.length === 0 && (this.options.default_backoff ?? true);
    const backoff = useDefault ? Math.min(2 ** (claim.entry.attempt - 1), MAX_BACKOFF) : undefined;
    await this.claims.tryRelease(claim, { reason, stack_trace, delay: backoff });
  }

  /** Cancels the downloads for handlers that have not started. */
  stop(): void {
    this.#isStopping = true;
    for (const { cancellation } of this.#downloading) cancellation.cancel(new Error("the consumer has stopped"));
  }

  /** Calls the middleware and the handler, and returns false if one of them is a generator function. */
  async #callHandler(claim: Claim, message: Message<T>): Promise<boolean> {
    const { entry, cancellation } = claim;
    let hasRun = true;
    // Each layer checks the cancellation, so that the middleware around it sees a timeout or a lost claim as a failure.
    const call = async (i: number, current: Message<T>): Promise<unknown> => {
      const middleware = this.options.middleware?.[i];
      const timer = middleware ? undefined : this.#startTimeout(claim);
      try {
        const result = await (middleware
          ? runMiddleware(middleware, current, (passed) => call(i + 1, passed), this.subscription.warn)
          : this.options.handler(current));
        if (cancellation.reason) throw cancellation.reason;
        if (isGenerator(result)) hasRun = false;
        return result;
      } catch (error) {
        throw cancellation.reason ?? error;
      } finally {
        clearTimeout(timer);
      }
    };
    await traceProcess(this.subscription, entry, () => call(0, message));
    return hasRun;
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

  #reportFailure({ entry: { id, attempt }, cancellation }: Claim, error: unknown): void {
    const action = error instanceof DeadLetter ? "dead_letter" : "retry";
    const failed: FailedAttempt = { topic: this.subscription.topic, subscription: this.subscription.name, id, attempt, action };
    if (this.options.on_failure) return callHook("on_failure", () => this.options.on_failure?.(error, failed));
    if (cancellation.reason) return; // a cancellation has been reported already
    if (this.options.warn) this.subscription.warn(error);
    else logFailure(failed, isDecision(error) ? error.message : error);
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
