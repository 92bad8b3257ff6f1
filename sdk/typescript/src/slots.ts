// Which subscription gets the next of the slots that they share. Times are milliseconds of `performance.now()`.
import type { Claim } from "./claims.js";

/** How long free slots stay reserved for a claim: normally, and at most if the previous claim was slow but successful. */
const MIN_RESERVATION = 1000;
const MAX_RESERVATION = 5000;
/** After this time without an open poll, a backlog may have arrived unnoticed. */
const PARTIAL_CLAIM_VALIDITY = 100;
const RATE_WINDOW = 500;
/** How long synchronous handlers may follow each other before the event loop can receive more urgent messages. */
const YIELD_INTERVAL = 10;
/** A response with this many bytes may have been cut short by the server's size limit. */
const LARGE_RESPONSE = 1 << 20;

/** What the pool needs from the dispatcher of a subscription. */
export interface PoolMember {
  /** Whether a message waits only for a slot. */
  readonly hasReady: boolean;
  readonly cancelReasons: Error[];
  /** Starts a message, or returns false and calls `fill` when it is able to. */
  startNext(): boolean;
  /** Reports that the share's reservation has begun or ended. */
  wake(): void;
  sendDueRequests(): Promise<void>;
}

const bodyBytes = (claims: Claim[]): number => claims.reduce((sum, { entry }) => sum + (entry.body ?? entry.body_base64 ?? "").length, 0);

/** The state of one subscription in a SlotPool. `onFailure` receives an error that must end all subscriptions. */
export class Share {
  /** It is missing until the subscription's settings have been read. */
  member?: PoolMember;
  /** Advances by 1/weight with each start. The lowest goes first. */
  virtualTime = 0;
  /** The slots that it occupies. */
  busy = 0;
  /** It is set while free slots wait for the subscription's claim. */
  reservedUntil?: number;
  /** From this time on, the server is assumed to have more messages. */
  #backlogFrom = -Infinity;
  #claimDuration = 0;
  #starts = 0;
  #startedAt = -Infinity;

  constructor(
    readonly pool: SlotPool,
    readonly weight: number | undefined,
    readonly maxSlots: number,
    readonly onFailure: (error: unknown) => void,
  ) {}

  get hasReady(): boolean {
    return this.member?.hasReady ?? false;
  }

  hasBacklog(now: number): boolean {
    return now >= this.#backlogFrom;
  }

  clearBacklog(): void {
    this.#backlogFrom = Infinity;
    this.reservedUntil = undefined;
  }

  assumeBacklogBy(latest: number): void {
    this.#backlogFrom = Math.min(this.#backlogFrom, latest);
  }

  reserve(now: number): void {
    this.reservedUntil = now + Math.max(MIN_RESERVATION, Math.min(2 * this.#claimDuration, MAX_RESERVATION));
  }

  /** Returns the wait of a claim request that is about to be sent. Reserved slots must not wait for a long poll. */
  beginClaim(wait: number, now: number): number {
    if (this.hasBacklog(now)) return 0;
    this.clearBacklog();
    return wait;
  }

  /** Records the result of a request that `size` messages fill. `duration` is 0 for a long poll. */
  recordClaim(claims: Claim[], size: number, duration: number, now: number): void {
    this.clearBacklog();
    if (claims.length === 0) return;
    const isFull = claims.length >= size || bodyBytes(claims) >= LARGE_RESPONSE;
    this.#backlogFrom = isFull ? now : now + PARTIAL_CLAIM_VALIDITY;
    this.#claimDuration = duration;
  }

  recordStart(now: number): void {
    this.#starts = this.recentStarts(now) + 1;
    this.#startedAt = now;
    if (this.weight) this.virtualTime += 1 / this.weight;
  }

  /** Returns a moving average of the starts in RATE_WINDOW. */
  recentStarts(now: number): number {
    return this.#starts * Math.exp((this.#startedAt - now) / RATE_WINDOW);
  }
}

/**
 * Assigns slots in strict order, or by stride scheduling if there are weights.
 *
 * A subscription with a backlog on the server competes even while it has no message here. The slots that it wins are reserved
 * until its claim returns, because the others would otherwise take them during every round trip.
 */
export class SlotPool {
  isStopping = false;
  readonly #shares: Share[] = [];
  #free: number;
  /** The time of the first start since the event loop last ran its timers. */
  #burstStartedAt?: number;

  constructor(readonly concurrency: number) {
    this.#free = concurrency;
  }

  get isSaturated(): boolean {
    return this.#free === 0;
  }

  get members(): PoolMember[] {
    return this.#shares.flatMap((share) => share.member ?? []);
  }

  /** Adds a subscription, which in strict order ranks below the earlier ones. */
  add(weight: number | undefined, maxSlots: number | undefined, onFailure: (error: unknown) => void): Share {
    const share = new Share(this, weight, Math.min(maxSlots ?? Infinity, this.concurrency), onFailure);
    this.#shares.push(share);
    return share;
  }

  /** Starts the handlers and the claims that a change has made possible. */
  fill(): void {
    this.#endReservations(performance.now());
    while (!this.isStopping) {
      const now = performance.now();
      const member = this.#next(now)?.member;
      if (!member || this.#mustYield(now) || !member.startNext()) break;
    }
    this.#beginReservations(performance.now());
  }

  /** Takes a slot for a message that is still ready. */
  acquire(share: Share, now: number): void {
    this.#free--;
    if (share.weight) {
      // Idle subscriptions accumulate no credit.
      const earliest = this.#candidates(now)[0]!.virtualTime;
      for (const other of this.#shares) other.virtualTime = Math.max(other.virtualTime, earliest);
    }
    share.busy++;
    share.recordStart(now);
  }

  release(share: Share): void {
    share.busy--;
    this.#free++;
  }

  /** Returns how many of the free slots a subscription may take. */
  freeFor(share: Share): number {
    return Math.min(this.#free, share.maxSlots - share.busy);
  }

  /** Returns a subscription's part of the free slots, plus as many messages as it has started recently. */
  claimLimit(share: Share, now: number): number {
    const others = this.#candidates(now).reduce((sum, other) => (other === share ? sum : sum + (other.weight ?? 0)), 0);
    const fraction = share.weight ? share.weight / (share.weight + others) : 1;
    return Math.min(Math.ceil(this.#free * fraction), this.freeFor(share)) + Math.floor(share.recentStarts(now));
  }

  /** Returns how many of a subscription's waiting messages are likely to start soon. */
  expectedStarts(share: Share, now: number): number {
    return Math.floor(share.recentStarts(now)) + (this.#next(now) === share ? 1 : 0);
  }

  /** Returns the subscription that may start a message now. */
  #next(now: number): Share | undefined {
    if (this.isSaturated) return undefined;
    const candidates = this.#candidates(now);
    const first = candidates.find((share) => share.hasReady);
    return first && this.#hasTurn(first, candidates) ? first : undefined;
  }

  /** The sort is stable, so without weights the order is that of the list. */
  #candidates(now: number): Share[] {
    const candidates = this.#shares.filter((share) => share.busy < share.maxSlots && (share.hasReady || share.hasBacklog(now)));
    candidates.sort((a, b) => a.virtualTime - b.virtualTime);
    return candidates;
  }

  /** Returns whether a slot remains after all starts that are due before the subscription's next one. */
  #hasTurn(share: Share, candidates: Share[]): boolean {
    let due = 0;
    for (const other of candidates) {
      if (other === share) break;
      if (!other.weight) return false;
      due += Math.min(Math.floor((share.virtualTime - other.virtualTime) * other.weight) + 1, this.freeFor(other));
    }
    return due < this.#free;
  }

  #beginReservations(now: number): void {
    if (this.isSaturated) return;
    const candidates = this.#candidates(now);
    for (const share of candidates) {
      if (share.hasReady || share.reservedUntil !== undefined || !this.#hasTurn(share, candidates)) continue;
      share.reserve(now);
      share.member?.wake();
    }
  }

  #endReservations(now: number): void {
    for (const share of this.#shares) {
      if (share.hasReady) {
        share.reservedUntil = undefined;
      } else if (now >= (share.reservedUntil ?? Infinity)) {
        share.clearBacklog();
        share.member?.wake();
      }
    }
  }

  #mustYield(now: number): boolean {
    if (this.#burstStartedAt === undefined) {
      this.#burstStartedAt = now;
      setTimeout(() => {
        this.#burstStartedAt = undefined;
        this.fill();
      }, 0);
    }
    return now - this.#burstStartedAt > YIELD_INTERVAL;
  }
}
