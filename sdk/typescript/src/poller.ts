// A consumer's claim requests, and how a stop ends them.
import type { Claim, Claims } from "./claims.js";
import { POLL_ID } from "./connection.js";
import { isRetryable, isWaitRefused } from "./errors.js";
import { parseFeatures } from "./features.js";
import { platform, sleep } from "./platform.js";
import { MAX_DELIVERY_INTERVAL, MAX_POLL_PAUSE, MAX_POLL_PAUSE_AFTER, parseSeconds, type PollSchedule } from "./poll-schedule.js";
import type { Subscription } from "./subscription.js";

/** The bounds of the seconds by which a claim request may exceed its wait. After a stop, the lower bound applies. */
const MIN_MARGIN = 5;
const MAX_MARGIN = 20;

/** `waitEndsAt` is a `performance.now()`. `request` aborts when the request has ended or is abandoned. */
type OpenPoll = { id?: string; waitEndsAt: number; request: AbortController; isEnding?: boolean };
/**
 * `end` means that a sealed topic is drained. `more` is as in PollSchedule, and `intervals` as in ClaimSizer.
 * `needsSlots` means that a last attempt has limited the response to the free slots.
 */
type PollResult = { claims: Claim[]; more?: boolean; needsSlots?: boolean; end?: boolean; hasFailed?: boolean; intervals?: Intervals };
type Intervals = { deliveryInterval: number; keyInterval: number };

/** Sends one claim request at a time. */
export class Poller {
  #open?: OpenPoll;

  constructor(readonly subscription: Subscription, readonly claims: Claims, readonly schedule: PollSchedule) {}

  get isPolling(): boolean {
    return this.#open !== undefined;
  }

  /** Claims messages, and acknowledges handled ones in the same request. It throws only Spillway's permanent errors. */
  async poll(max_messages: number, wait: number, freeSlots: number): Promise<PollResult> {
    const visibility_timeout = this.claims.visibilityTimeout;
    const acks = this.claims.piggybackAcks();
    // A claim can be extended during the download of a large body, but not during this response.
    const body = { max_messages, wait, visibility_timeout, deliver: "auto" as const, ack: acks?.receipts };
    const timeout = wait + Math.min(Math.max(visibility_timeout / 3, MIN_MARGIN), MAX_MARGIN);
    const id = wait > 0 ? platform.newPollId?.() : undefined;
    const poll = { id, waitEndsAt: performance.now() + 1000 * wait, request: new AbortController() };
    const { signal } = poll.request;
    this.#open = poll;
    const sent: Record<string, string> = id ? { [POLL_ID]: id } : {};
    // As with the poll's ID, a deployment's CORS rules may not allow a browser to send this header.
    if (platform.newPollId) sent["spillway-free-slots"] = String(Math.min(freeSlots, max_messages));
    try {
      const { json, headers } = await this.subscription.claim(body, { signal, timeout, headers: sent });
      acks?.finish(json.acked);
      const announcedPause = parseSeconds(headers.get("Spillway-Poll-Pause"), MAX_POLL_PAUSE);
      const pauseAfter = parseSeconds(headers.get("Spillway-Poll-Pause-After"), MAX_POLL_PAUSE_AFTER);
      const needsSlots = headers.get("Spillway-Needs-Slots") === "true";
      const more = json.more || needsSlots;
      this.schedule.recordResponse(json.messages.length, more, announcedPause, pauseAfter, performance.now() / 1000);
      const interval = (header: string): number => 1000 * parseSeconds(headers.get(header), MAX_DELIVERY_INTERVAL);
      const intervals = { deliveryInterval: interval("Spillway-Delivery-Interval"), keyInterval: interval("Spillway-Key-Interval") };
      const features = parseFeatures(headers.get("Spillway-Features")?.split(/\s*,\s*/) ?? []);
      return { claims: this.claims.add(json.messages, features, poll.waitEndsAt), more, needsSlots, end: json.end, intervals };
    } catch (error) {
      acks?.finish(undefined, error);
      if (signal.aborted) return { claims: [] };
      if (!isRetryable(error)) throw error;
      if (!isWaitRefused(error)) this.subscription.warn(error);
      this.schedule.recordFailure(error.retry_after);
      return { claims: [], hasFailed: true };
    } finally {
      this.#open = undefined;
      poll.request.abort("ended"); // the default reason would take a stack trace
    }
  }

  /** Asks the server to respond to the open long poll now. */
  endWait(): void {
    const poll = this.#open;
    if (!poll?.id || poll.isEnding) return;
    poll.isEnding = true;
    void this.subscription.endPoll(poll.id, poll.request.signal);
  }

  /**
   * Makes the open request return early. It disconnects only from a server that hangs: Lambda and many proxies continue after
   * a disconnect, so an abandoned poll would claim the next messages and use up one of their deliveries.
   */
  async stop(): Promise<void> {
    if (!this.#open) return;
    const { waitEndsAt, request } = this.#open;
    this.endWait();
    await sleep(Math.max(waitEndsAt - performance.now(), 0) / 1000, request.signal);
    await sleep(MIN_MARGIN, request.signal);
    request.abort();
  }
}
