// Consuming a subscription with a handler.
import { setTimeout as sleep } from "node:timers/promises";
import { type Client, type Json, type Results, route, SpillwayError } from "./client.js";
import { bytesOf, decode, type Entry, type Message } from "./messages.js";

const MAX_RECEIPTS = 10_000;

type ClaimedEntry = Entry & { receipt: string; claim_expires_at: string };
type Claimed = ClaimedEntry & { deadline: number };
type Claim = { messages: ClaimedEntry[]; end?: boolean };
type Config = { ordering: string; visibility_timeout: number };

/** A handler throws this to have the message redelivered in `after` seconds, overriding the backoff. */
export class Retry extends Error {
  constructor(readonly after: number) {
    super(`retry after ${after} s`);
  }
}

/** A handler throws this to move the message to the dead-letter topic immediately. */
export class DeadLetter extends Error {}

/** Detects the result of a generator function, which returns before any of its code has run. */
const isGenerator = (result: unknown): boolean => Object.prototype.toString.call(result).endsWith("Generator]");

/** Returns the `performance.now()` at which a just-claimed message expires. It does not depend on the local clock. */
function expiryDeadline({ expires_at, claim_expires_at }: ClaimedEntry, visibilityTimeout: number): number {
  if (!expires_at) return Infinity;
  const claimedAt = Date.parse(claim_expires_at) - 1000 * visibilityTimeout;
  return performance.now() + Date.parse(expires_at) - claimedAt;
}

export interface ConsumerOptions {
  handler: (message: Message) => unknown;
  concurrency?: number;
  max_messages?: number;
  wait?: number;
  /** Receives the errors that do not stop the consumer; `console.warn` by default. */
  warn?: (error: unknown) => void;
}

/**
 * Claims the messages of a subscription and passes each to `handler`.
 * A message is acknowledged if the handler returns, and released if it throws. Until then its claim is extended.
 */
export class Consumer {
  readonly #path: string;
  readonly #warn: (error: unknown) => void;
  readonly #claimed = new Set<string>(); // receipts to extend
  readonly #handled: string[] = []; // receipts to acknowledge
  readonly #expired: Claimed[] = []; // messages to release
  readonly #running = new Set<Promise<unknown>>();
  #stopping = false;
  #notRun?: TypeError;

  constructor(readonly client: Client, topic: string, subscription: string, readonly options: ConsumerOptions) {
    this.#path = route(topic, subscription);
    this.#warn = options.warn ?? console.warn;
  }

  /** Tells `run` to wait for the running handlers, release the other claimed messages, and return. */
  stop(): void {
    this.#stopping = true;
  }

  /** Handles messages until `stop` is called, a non-retryable error occurs, or a sealed topic is drained. */
  async run(): Promise<void> {
    const { config } = await this.client.call<{ config: Config }>("GET", this.#path);
    const { visibility_timeout } = config;
    const finished = new AbortController();
    const every = async (seconds: number, task: () => Promise<void>): Promise<void> => {
      while (await sleep(1000 * seconds, true, { signal: finished.signal }).catch(() => false)) await task();
    };
    const flush = async (): Promise<void> => {
      const acks = this.#settle("ack", this.#handled.splice(0));
      await Promise.all([acks, this.#releaseUnhandled(this.#expired.splice(0))]);
    };
    const extend = (): Promise<void> => this.#settle("extend", [...this.#claimed], { visibility_timeout });
    const timers = [every(0.05, flush), every(visibility_timeout / 3, extend)];
    try {
      while (!this.#stopping) await this.#dispatch(await this.#claim(config));
    } finally {
      this.stop();
      await Promise.allSettled(this.#running);
      finished.abort();
      await Promise.all([...timers, flush()]);
    }
    if (this.#notRun) throw this.#notRun;
  }

  /** Claims messages and returns them in groups. The messages of one group must be handled in order. */
  async #claim({ ordering, visibility_timeout }: Config): Promise<Claimed[][]> {
    const request = { max_messages: this.options.max_messages, wait: this.options.wait ?? 5, visibility_timeout };
    const response = await this.client.callOnce<Claim>("POST", `${this.#path}/claims`, request).catch((error) => {
      if (!(error instanceof SpillwayError && error.retryable)) throw error;
      this.#warn(error);
      return sleep<Claim>(1000 * (error.retry_after || 1), { messages: [] });
    });
    if (response.end) this.stop();
    const groups = new Map<string, Claimed[]>();
    for (const entry of response.messages) {
      this.#claimed.add(entry.receipt);
      const name = (ordering === "key" && bytesOf(entry, "key").toString("hex")) || entry.id;
      if (!groups.has(name)) groups.set(name, []);
      groups.get(name)?.push({ ...entry, deadline: expiryDeadline(entry, visibility_timeout) });
    }
    return [...groups.values()];
  }

  async #dispatch(groups: Claimed[][]): Promise<void> {
    for (const [i, group] of groups.entries()) {
      if (this.#stopping) return this.#releaseUnhandled(groups.slice(i).flat());
      const work: Promise<unknown> = this.#handleGroup(group).finally(() => this.#running.delete(work));
      if (this.#running.add(work).size >= (this.options.concurrency ?? 1)) await Promise.race(this.#running);
    }
  }

  /** Handles messages in order. After a failure, the remaining ones are released without counting a delivery. */
  async #handleGroup(group: Claimed[]): Promise<void> {
    for (const [i, entry] of group.entries()) {
      if (this.#stopping || !this.#claimed.has(entry.receipt)) return this.#releaseUnhandled(group.slice(i));
      try {
        if (this.#skipExpired(entry)) continue;
        const message = await decode(this.client, entry);
        if (this.#skipExpired(entry)) continue; // it may have expired while its body was downloaded
        if (isGenerator(await this.options.handler(message))) {
          // Every message would fail the same way, so do not count a delivery.
          this.#notRun = new TypeError("the handler returned a generator instead of doing its work: do not yield");
          this.stop();
          return this.#releaseUnhandled(group.slice(i));
        }
        this.#handled.push(entry.receipt);
      } catch (error) {
        this.#warn(error);
        // The limit is 256 bytes. A character that is cut off becomes a replacement character of 3 bytes.
        const reason = Buffer.from(error instanceof Error ? error.message : String(error)).toString("utf8", 0, 253);
        const delay = error instanceof Retry ? error.after : undefined;
        await this.#settle("release", [entry.receipt], { reason, delay, dead_letter: error instanceof DeadLetter });
        return this.#releaseUnhandled(group.slice(i + 1));
      }
    }
  }

  /**
   * Reports whether a message has expired, and if so queues it for release.
   * It is released rather than acknowledged, so that it is not lost if the server considers it still valid.
   */
  #skipExpired(entry: Claimed): boolean {
    if (performance.now() < entry.deadline) return false;
    const message = `message ${entry.id} expired while it waited for a handler`;
    this.#warn(new SpillwayError({ code: "expired", message, details: { id: entry.id } }));
    this.#expired.push(entry);
    return true;
  }

  #releaseUnhandled(entries: Claimed[]): Promise<void> {
    return this.#settle("release", entries.map((entry) => entry.receipt), { delay: 0, count_delivery: false });
  }

  /** Acks, extends or releases claims. A failure is only reported: the claim expires and the message returns. */
  async #settle(action: "ack" | "extend" | "release", pending: string[], fields: Json = {}): Promise<void> {
    while (pending.length > 0) {
      const receipts = pending.splice(0, MAX_RECEIPTS);
      const request = this.client.call<Results>("POST", `${this.#path}/${action}`, { receipts, ...fields });
      const response = await request.catch((error: unknown) => void this.#warn(error));
      for (const [i, receipt] of receipts.entries()) {
        const error = response?.results[i]?.error;
        if (error || action !== "extend") this.#claimed.delete(receipt);
        if (error && action !== "extend") this.#warn(new SpillwayError(error));
      }
    }
  }
}
