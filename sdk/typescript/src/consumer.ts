// Consuming a subscription with a handler: the options, the life cycle and the health of a consumer.
import { type Client, CLIENT, connection } from "./client.js";
import { Dispatcher } from "./dispatcher.js";
import type { Message } from "./messages.js";
import type { Middleware } from "./middleware.js";
import { callHook, defaultWarn, type FailedAttempt } from "./report.js";
import type { Share } from "./slots.js";
import { Subscription } from "./subscription.js";
import { ANY, FUNCTION, NUMBER, optional, type Rule, validate } from "./validate.js";
import { MAX_TIMER } from "./waiting.js";

export interface ConsumerOptions<T = unknown> {
  handler: (message: Message<T>) => unknown;
  /** The number of handlers that run at the same time; 1 by default. */
  concurrency?: number;
  /** The upper limit of a claim; 1,000 by default. Within it, the consumer claims about what it can start in half a second. */
  max_messages?: number;
  /** The seconds of each long poll. Without it, the consumer uses short polls where the deployment charges for waiting. */
  wait?: number;
  /** Receives the errors that do not stop the consumer; `console.warn` by default. */
  warn?: (error: unknown) => void;
  /** Receives the error of each failed attempt, in place of `warn`, and is told which message has failed. */
  on_failure?: (error: unknown, attempt: FailedAttempt) => void;
  /** Seconds after which `message.signal` aborts and the attempt fails. The handler keeps its slot and key until it returns. */
  timeout?: number;
  /** Seconds for which a stop waits for running handlers before it cancels them; 30 by default. It may be Infinity. */
  drain_timeout?: number;
  /** Functions around the handler, outermost first. */
  middleware?: Middleware<T>[];
  /** Unless this is false, a failed message waits 1 s, doubled for each attempt, if the subscription has no backoff. */
  default_backoff?: boolean;
  /** Unless this is false, a dead letter keeps the stack trace of its last failure. */
  stack_traces?: boolean;
  /** With false, a body that comes by reference is left for `message.stream()`. */
  download?: boolean;
}

const OPTIONS: Record<keyof ConsumerOptions, Rule> = {
  handler: ["a function, as in new Consumer(client, topic, subscription, { handler })", FUNCTION[1]],
  concurrency: optional(["at least 1", (value) => Number(value) >= 1]),
  max_messages: optional(NUMBER),
  wait: optional(NUMBER),
  warn: optional(FUNCTION),
  on_failure: optional(FUNCTION),
  middleware: optional(["an array of functions", (value) => Array.isArray(value) && value.every(FUNCTION[1])]),
  drain_timeout: optional(["a number of at least 0", (value) => typeof value === "number" && value >= 0]),
  timeout: ANY, // the constructor throws a RangeError
  default_backoff: ANY,
  stack_traces: ANY,
  download: ANY,
};

/** The consumers that belong to a PriorityConsumer, with their shares of its slots. The package does not export it. */
export const poolShares = new WeakMap<object, Share>();

/** A snapshot of a consumer, for a health check. */
export interface ConsumerHealth {
  /**
   * The state is "not_started" until the server's first response, "retrying" while requests fail, and "stalled" while every
   * slot is held by a handler that has been cancelled and has not returned.
   */
  state: "not_started" | "running" | "retrying" | "stalled" | "stopping" | "stopped" | "failed";
  /** Whether the state is "running". */
  healthy: boolean;
  /** The error that has ended or stalled the consumer, or else that of the last failed request. It remains after a recovery. */
  error?: unknown;
  /** The number of messages that are being handled. */
  active: number;
  /** The number of claimed messages that have not started. */
  waiting: number;
}

/**
 * Claims the messages of a subscription and passes each to `handler`. `T` is the type of `message.json()`.
 * A message is acknowledged if the handler returns, and released if it throws. Until then its claim is extended.
 */
export class Consumer<T = unknown> {
  readonly #subscription: Subscription;
  readonly #stopped = new AbortController();
  #phase: "not_started" | "running" | "stopped" | "failed" = "not_started";
  #dispatcher?: Dispatcher<T>;

  constructor(readonly client: Client, topic: string, subscription: string, readonly options: ConsumerOptions<T>) {
    validate({ client }, { client: CLIENT });
    validate(options ?? {}, OPTIONS);
    const { timeout = 1 } = options;
    if (!(timeout > 0 && timeout <= MAX_TIMER)) throw new RangeError(`timeout must be above 0 and at most ${MAX_TIMER} seconds`);
    client[connection].warnOfUnknownOptions("Consumer", options, Object.keys(OPTIONS));
    const warn = options.warn ?? defaultWarn(topic, subscription);
    this.#subscription = new Subscription(client, topic, subscription, (error) => callHook("warn", () => warn(error)));
  }

  /**
   * Handles messages until `stop` is called, Spillway responds with a permanent error, or a sealed topic is drained.
   * After it has rejected, it can be called again.
   */
  async run(): Promise<void> {
    if (this.#phase === "running") throw new TypeError("the consumer is already running; raise its concurrency for more handlers");
    const { signal } = this.#stopped;
    this.#phase = "running";
    this.#dispatcher = undefined;
    try {
      const settings = await this.#subscription.readSettings(signal).catch((error: unknown) => {
        if (!signal.aborted) throw error;
      });
      if (settings && !signal.aborted) {
        this.#dispatcher = new Dispatcher(this.#subscription, settings, this.options, poolShares.get(this));
        await this.#dispatcher.run();
      }
      this.#phase = "stopped";
    } catch (error) {
      this.#phase = "failed";
      this.#subscription.lastError = error;
      throw error;
    }
  }

  /**
   * Tells `run` to release the unstarted messages, wait up to `drain_timeout` for the running handlers, and return.
   * A stop is final: a later `run` returns at once.
   */
  stop(): void {
    this.#stopped.abort();
    this.#dispatcher?.stop();
  }

  /** Returns the consumer's current state. It sends no request. */
  health(): ConsumerHealth {
    const state = this.#state();
    const error = state === "stalled" ? this.#dispatcher?.stallReason : this.#subscription.lastError;
    const { active = 0, waiting = 0 } = this.#dispatcher ?? {};
    return { state, healthy: state === "running", error, active, waiting };
  }

  #state(): ConsumerHealth["state"] {
    if (this.#phase !== "running") return this.#phase;
    if (this.#stopped.signal.aborted || this.#dispatcher?.isStopping) return "stopping";
    if (this.#dispatcher?.stallReason) return "stalled";
    if (this.#subscription.isFailing) return "retrying";
    return this.#dispatcher ? "running" : "not_started";
  }
}
