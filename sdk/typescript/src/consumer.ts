// Consuming a subscription with a handler: the life cycle and the health of a consumer.
import { type Client, CLIENT } from "./client.js";
import { type ConsumerOptions, OPTIONS, validateTimeout } from "./consumer-options.js";
import { Dispatcher } from "./dispatcher.js";
import { callHook, defaultWarn } from "./report.js";
import type { Share } from "./slots.js";
import { Subscription } from "./subscription.js";
import { rejectUnknown, validate } from "./validate.js";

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
 * If the handler returns a `Result`, that is stored with the ack. Any other return value is ignored.
 */
export class Consumer<T = unknown> {
  readonly #subscription: Subscription;
  readonly #stopped = new AbortController();
  #phase: "not_started" | "running" | "stopped" | "failed" = "not_started";
  #dispatcher?: Dispatcher<T>;

  constructor(readonly client: Client, topic: string, subscription: string, readonly options: ConsumerOptions<T>) {
    validate({ client }, { client: CLIENT });
    validate(options ?? {}, OPTIONS);
    validateTimeout(options);
    rejectUnknown("Consumer", options, Object.keys(OPTIONS));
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
   * Tells `run` to release the unstarted messages, wait for the running handlers, and return. Their jobs lose no attempt if they
   * fail or the process is killed meanwhile.
   * A stop is final: a later `run` returns at once.
   */
  stop(): void {
    this.#stopped.abort();
    this.#dispatcher?.stop();
  }

  /** Returns the consumer's current state. It sends no request. */
  health(): ConsumerHealth {
    const state = this.#state();
    const error = state === "stalled" ? this.#dispatcher?.stallReason : (this.#dispatcher?.blockedBy ?? this.#subscription.lastError);
    const { active = 0, waiting = 0 } = this.#dispatcher ?? {};
    return { state, healthy: state === "running", error, active, waiting };
  }

  #state(): ConsumerHealth["state"] {
    if (this.#phase !== "running") return this.#phase;
    if (this.#stopped.signal.aborted || this.#dispatcher?.isStopping) return "stopping";
    if (this.#dispatcher?.stallReason) return "stalled";
    if (this.#subscription.isFailing || this.#dispatcher?.blockedBy) return "retrying";
    return this.#dispatcher ? "running" : "not_started";
  }
}
