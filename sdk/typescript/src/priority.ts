// Consuming several subscriptions with one pool of handlers, in strict order or by weights.
import { type Client } from "./client.js";
import { Consumer, type ConsumerHealth, poolShares } from "./consumer.js";
import type { ConsumerOptions } from "./consumer-options.js";
import { describeError } from "./errors.js";
import { SlotPool } from "./slots.js";
import { NAME, optional, rejectUnknown, type Rule, validate } from "./validate.js";

/** One subscription of a PriorityConsumer. */
export interface Source {
  topic: string;
  subscription: string;
  /** Its share of the handler starts, from 1 to 1,000. Either all sources have a weight, or none. */
  weight?: number;
  /** How many of the consumer's slots it may occupy, so that the others stay free for more urgent messages. */
  max_concurrency?: number;
}

const SOURCE: Record<keyof Source, Rule> = {
  topic: NAME,
  subscription: NAME,
  weight: optional(["a whole number from 1 to 1000", (value) => Number.isInteger(value) && Number(value) >= 1 && Number(value) <= 1000]),
  max_concurrency: optional(["a whole number of at least 1", (value) => Number.isInteger(value) && Number(value) >= 1]),
};

/** One subscription has ended a PriorityConsumer. `cause` is the error that a Consumer would have thrown. */
export class SourceError extends Error {
  override readonly name = "SourceError";

  constructor(readonly topic: string, readonly subscription: string, cause: unknown) {
    super(`topic ${topic}, subscription ${subscription}: ${describeError(cause)}`, { cause });
  }
}

function validateSources(sources: readonly Source[]): void {
  validate({ sources }, { sources: ["a non-empty array", (value) => Array.isArray(value) && value.length > 0] });
  const seen = new Set<string>();
  for (const source of sources) {
    validate(source ?? {}, SOURCE);
    rejectUnknown("a source of PriorityConsumer", source, Object.keys(SOURCE));
    if (!source.weight !== !sources[0]?.weight) throw new TypeError("give every source a weight, or none for strict order");
    const name = `topic ${source.topic}, subscription ${source.subscription}`;
    if (seen.has(name)) throw new TypeError(`${name} is listed twice`);
    seen.add(name);
  }
}

/** The parts of one call of `run`. They are not reused, because the stop of a Consumer is final. */
type Run<T> = { pool: SlotPool; members: { source: Source; consumer: Consumer<T> }[]; error?: SourceError };

/**
 * Works like Consumer, for several subscriptions that share the `concurrency` slots. A free slot goes to the first source that
 * has a message. With weights, the sources that have messages share the starts in that proportion.
 */
export class PriorityConsumer<T = unknown> {
  readonly #sources: Source[];
  #run: Run<T>;
  #phase: "not_started" | "running" | "stopped" | "failed" = "not_started";
  #isStopped = false;

  constructor(readonly client: Client, sources: readonly Source[], readonly options: ConsumerOptions<T>) {
    validateSources(sources);
    this.#sources = [...sources];
    this.#run = this.#newRun();
  }

  /**
   * Handles messages until `stop` is called, or all topics are sealed and drained. If one source fails for good, all stop,
   * and it rejects with a SourceError. It can then be called again.
   */
  async run(): Promise<void> {
    if (this.#phase === "running") throw new TypeError("the consumer is already running; raise its concurrency for more handlers");
    if (this.#phase !== "not_started") this.#run = this.#newRun();
    if (this.#isStopped) this.#stopAll();
    this.#phase = "running";
    await Promise.all(this.#run.members.map(({ source, consumer }) => consumer.run().catch((error) => this.#fail(source, error))));
    this.#phase = this.#run.error ? "failed" : "stopped";
    if (this.#run.error) throw this.#run.error;
  }

  /** Stops all sources, as `Consumer.stop` does for one. */
  stop(): void {
    this.#isStopped = true;
    this.#stopAll();
  }

  /** Returns the total counts, and the state of the first unhealthy source. It sends no request. */
  health(): ConsumerHealth {
    const parts = this.#run.members.map(({ consumer }) => consumer.health());
    const { state, error = parts.find((part) => part.error)?.error } = this.#status(parts);
    const total = (count: "active" | "waiting"): number => parts.reduce((sum, part) => sum + part[count], 0);
    return { state, healthy: state === "running", error, active: total("active"), waiting: total("waiting") };
  }

  #status(parts: ConsumerHealth[]): Pick<ConsumerHealth, "state" | "error"> {
    const { pool, error } = this.#run;
    if (this.#phase !== "running") return { state: this.#phase, error };
    if (pool.isStopping) return { state: "stopping", error };
    const reasons = pool.members.flatMap((member) => member.cancelReasons);
    if (reasons.length >= pool.concurrency) return { state: "stalled", error: reasons[0] };
    // A source whose sealed topic is drained does not make the consumer unhealthy.
    return parts.find(({ state }) => state === "not_started" || state === "retrying") ?? { state: "running" };
  }

  #newRun(): Run<T> {
    const pool = new SlotPool(Math.ceil(this.options?.concurrency ?? 1));
    const members = this.#sources.map((source) => {
      const consumer = new Consumer(this.client, source.topic, source.subscription, this.options);
      poolShares.set(consumer, pool.add(source.weight, source.max_concurrency, (error) => this.#fail(source, error)));
      return { source, consumer };
    });
    return { pool, members };
  }

  #fail({ topic, subscription }: Source, cause: unknown): void {
    this.#run.error ??= new SourceError(topic, subscription, cause);
    this.#stopAll();
  }

  #stopAll(): void {
    this.#run.pool.isStopping = true;
    for (const { consumer } of this.#run.members) consumer.stop();
  }
}
