// Handlers on a subscription.
import { setTimeout as sleep } from "node:timers/promises";
import { type Client, type Json, type Results, route, SpillwayError } from "./client.js";
import { bytesOf, decode, type Entry, type Message } from "./messages.js";

const MAX_RECEIPTS = 10_000;

type ClaimedEntry = Entry & { receipt: string; claim_expires_at: string };
type Claimed = ClaimedEntry & { deadline: number };
type Claim = { messages: ClaimedEntry[]; end?: boolean };
type Config = { ordering: string; visibility_timeout: number };

/** Thrown by a handler: deliver the message again after this time instead of the subscription's backoff. */
export class Retry extends Error {
  constructor(readonly after: number) {
    super(`retry after ${after} s`);
  }
}

/** Thrown by a handler: move the message to the dead-letter topic now. */
export class DeadLetter extends Error {}

/** A generator function returns before any of its code has run. */
const isGenerator = (result: unknown): boolean => Object.prototype.toString.call(result).endsWith("Generator]");

/** Returns the `performance.now()` at which a message that was just claimed expires, whatever the local clock says. */
function deadlineOf({ expires_at, claim_expires_at }: ClaimedEntry, visibilityTimeout: number): number {
  if (!expires_at) return Infinity;
  const claimedAt = Date.parse(claim_expires_at) - 1000 * visibilityTimeout;
  return performance.now() + Date.parse(expires_at) - claimedAt;
}

export interface ConsumerOptions {
  handler: (message: Message) => unknown;
  concurrency?: number;
  max_messages?: number;
  wait?: number;
  /** Gets the errors after which the consumer goes on; `console.warn` by default. */
  warn?: (error: unknown) => void;
}

/** Acknowledges a message if `handler` returns, releases it if it throws, and extends its claim meanwhile. */
export class Consumer {
  readonly #path: string;
  readonly #warn: (error: unknown) => void;
  readonly #held = new Set<string>(); // receipts to extend
  readonly #handled: string[] = []; // receipts to acknowledge
  readonly #expired: Claimed[] = []; // messages to give back
  readonly #busy = new Set<Promise<unknown>>();
  #stopping = false;
  #notRun?: TypeError;

  constructor(readonly client: Client, topic: string, subscription: string, readonly options: ConsumerOptions) {
    this.#path = route(topic, subscription);
    this.#warn = options.warn ?? console.warn;
  }

  /** Makes `run` finish the running handlers, give the other messages back, and return. */
  stop(): void {
    this.#stopping = true;
  }

  /** Handles messages until `stop`, an error that is not retryable, or the end of a sealed topic. */
  async run(): Promise<void> {
    const { config } = await this.client.call<{ config: Config }>("GET", this.#path);
    const { visibility_timeout } = config;
    const finished = new AbortController();
    const every = async (seconds: number, task: () => Promise<void>): Promise<void> => {
      while (await sleep(1000 * seconds, true, { signal: finished.signal }).catch(() => false)) await task();
    };
    const settle = async (): Promise<void> => {
      await Promise.all([this.#post("ack", this.#handled.splice(0)), this.#giveBack(this.#expired.splice(0))]);
    };
    const extend = (): Promise<void> => this.#post("extend", [...this.#held], { visibility_timeout });
    const timers = [every(0.05, settle), every(visibility_timeout / 3, extend)];
    try {
      while (!this.#stopping) await this.#dispatch(await this.#claim(config));
    } finally {
      this.stop();
      await Promise.allSettled(this.#busy);
      finished.abort();
      await Promise.all([...timers, settle()]);
    }
    if (this.#notRun) throw this.#notRun;
  }

  /** Returns groups of messages that have to be handled in order. */
  async #claim({ ordering, visibility_timeout }: Config): Promise<Claimed[][]> {
    const request = { max_messages: this.options.max_messages, wait: this.options.wait ?? 5, visibility_timeout };
    const answer = await this.client.callOnce<Claim>("POST", `${this.#path}/claims`, request).catch((error) => {
      if (!(error instanceof SpillwayError && error.retryable)) throw error;
      this.#warn(error);
      return sleep<Claim>(1000 * (error.retry_after || 1), { messages: [] });
    });
    if (answer.end) this.stop();
    const groups = new Map<string, Claimed[]>();
    for (const entry of answer.messages) {
      this.#held.add(entry.receipt);
      const name = (ordering === "key" && bytesOf(entry, "key").toString("hex")) || entry.id;
      if (!groups.has(name)) groups.set(name, []);
      groups.get(name)?.push({ ...entry, deadline: deadlineOf(entry, visibility_timeout) });
    }
    return [...groups.values()];
  }

  async #dispatch(groups: Claimed[][]): Promise<void> {
    for (const [i, group] of groups.entries()) {
      if (this.#stopping) return this.#giveBack(groups.slice(i).flat());
      const work: Promise<unknown> = this.#work(group).finally(() => this.#busy.delete(work));
      if (this.#busy.add(work).size >= (this.options.concurrency ?? 1)) await Promise.race(this.#busy);
    }
  }

  /** Handles messages in order. Those after a failure go back without counting as delivered. */
  async #work(group: Claimed[]): Promise<void> {
    for (const [i, entry] of group.entries()) {
      if (this.#stopping || !this.#held.has(entry.receipt)) return this.#giveBack(group.slice(i));
      try {
        if (this.#skipExpired(entry)) continue;
        const message = await decode(this.client, entry);
        if (this.#skipExpired(entry)) continue; // a download takes time
        if (isGenerator(await this.options.handler(message))) {
          // Every message would fail like this, so none uses up a delivery.
          this.#notRun = new TypeError("the handler returned a generator instead of doing its work: do not yield");
          this.stop();
          return this.#giveBack(group.slice(i));
        }
        this.#handled.push(entry.receipt);
      } catch (error) {
        this.#warn(error);
        // At most 256 bytes, also if a character is cut and replaced.
        const reason = Buffer.from(error instanceof Error ? error.message : String(error)).toString("utf8", 0, 253);
        const delay = error instanceof Retry ? error.after : undefined;
        await this.#post("release", [entry.receipt], { reason, delay, dead_letter: error instanceof DeadLetter });
        return this.#giveBack(group.slice(i + 1));
      }
    }
  }

  /** An expired message is given back, not acknowledged, so nothing is lost if the server disagrees. */
  #skipExpired(entry: Claimed): boolean {
    if (performance.now() < entry.deadline) return false;
    const message = `message ${entry.id} expired while it waited for a handler`;
    this.#warn(new SpillwayError({ code: "expired", message, details: { id: entry.id } }));
    this.#expired.push(entry);
    return true;
  }

  #giveBack(entries: Claimed[]): Promise<void> {
    return this.#post("release", entries.map((entry) => entry.receipt), { delay: 0, count_delivery: false });
  }

  /** A failure is only reported: the claim expires, and the message comes again. */
  async #post(action: "ack" | "extend" | "release", all: string[], fields: Json = {}): Promise<void> {
    while (all.length > 0) {
      const receipts = all.splice(0, MAX_RECEIPTS);
      const call = this.client.call<Results>("POST", `${this.#path}/${action}`, { receipts, ...fields });
      const answer = await call.catch((error: unknown) => void this.#warn(error));
      for (const [i, receipt] of receipts.entries()) {
        const error = answer?.results[i]?.error;
        if (error || action !== "extend") this.#held.delete(receipt);
        if (error && action !== "extend") this.#warn(new SpillwayError(error));
      }
    }
  }
}
