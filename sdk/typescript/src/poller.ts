// A consumer's claim requests, and how a stop ends them.
import type { Claim, Claims } from "./claims.js";
import { POLL_ID } from "./connection.js";
import { isRetryable } from "./errors.js";
import { platform, sleep } from "./platform.js";
import { MAX_DELIVERY_INTERVAL, MAX_POLL_PAUSE, parseSeconds, type PollSchedule } from "./poll-schedule.js";
import type { Subscription } from "./subscription.js";

/** The bounds of the seconds by which a claim request may exceed its wait. After a stop, the lower bound applies. */
const MIN_MARGIN = 5;
const MAX_MARGIN = 20;

/** `waitEndsAt` is a `performance.now()`. `request` aborts when the request has ended or is abandoned. */
type OpenPoll = { id?: string; waitEndsAt: number; request: AbortController };
/** `end` means that a sealed topic is drained. `more` is as in PollSchedule, and `deliveryInterval` as in ClaimSizer. */
type PollResult = { claims: Claim[]; more?: boolean; end?: boolean; hasFailed?: boolean; deliveryInterval?: number };

/** Sends one claim request at a time. */
export class Poller {
  #open?: OpenPoll;

  constructor(readonly subscription: Subscription, readonly claims: Claims, readonly schedule: PollSchedule) {}

  get isPolling(): boolean {
    return this.#open !== undefined;
  }

  /** Claims messages, and acknowledges handled ones in the same request. It throws only Spillway's permanent errors. */
  async poll(max_messages: number, wait: number): Promise<PollResult> {
    const visibility_timeout = this.claims.visibilityTimeout;
    const acks = this.claims.piggybackAcks();
    const body = { max_messages, wait, visibility_timeout, ack: acks?.receipts };
    const timeout = wait + Math.min(Math.max(visibility_timeout / 3, MIN_MARGIN), MAX_MARGIN);
    const id = wait > 0 ? platform.newPollId?.() : undefined;
    const poll = { id, waitEndsAt: performance.now() + 1000 * wait, request: new AbortController() };
    const { signal } = poll.request;
    this.#open = poll;
    try {
      const { json, headers } = await this.subscription.claim(body, { signal, timeout, headers: id ? { [POLL_ID]: id } : {} });
      acks?.finish(json.acked);
      const announcedPause = parseSeconds(headers.get("Spillway-Poll-Pause"), MAX_POLL_PAUSE);
      this.schedule.recordResponse(json.messages.length, json.more ?? false, announcedPause);
      const deliveryInterval = 1000 * parseSeconds(headers.get("Spillway-Delivery-Interval"), MAX_DELIVERY_INTERVAL);
      return { claims: this.claims.add(json.messages, poll.waitEndsAt), more: json.more, end: json.end, deliveryInterval };
    } catch (error) {
      acks?.finish(undefined, error);
      if (signal.aborted) return { claims: [] };
      if (!isRetryable(error)) throw error;
      this.subscription.warn(error);
      this.schedule.recordFailure(error.retry_after);
      return { claims: [], hasFailed: true };
    } finally {
      this.#open = undefined;
      poll.request.abort();
    }
  }

  /**
   * Makes the open request return early. It disconnects only from a server that hangs: Lambda and many proxies continue after
   * a disconnect, so an abandoned poll would claim the next messages and use up one of their deliveries.
   */
  async stop(): Promise<void> {
    if (!this.#open) return;
    const { id, waitEndsAt, request } = this.#open;
    if (id) void this.subscription.endPoll(id, request.signal);
    await sleep(Math.max(waitEndsAt - performance.now(), 0) / 1000, request.signal);
    await sleep(MIN_MARGIN, request.signal);
    request.abort();
  }
}
