// One run of a consumer: claiming messages, assigning them to slots, giving back what cannot start soon, and stopping.
import { Backlog, type Group } from "./backlog.js";
import { ClaimSizer, DEFAULT_MAX_MESSAGES } from "./claim-size.js";
import { CANCEL_GRACE, type Claim, Claims, EXCUSE_INTERVAL, type Stored } from "./claims.js";
import type { ConsumerOptions } from "./consumer-options.js";
import { stillRunning, toError } from "./errors.js";
import { CHECKS_PER_HORIZON, needsFreeSlot, staleAfter, starvesOtherKeys } from "./give-back.js";
import { isPaused, joinIsolation, leaveIsolation, type Participant, Turn, UNRELATED_LIMIT } from "./isolation.js";
import { reportedId } from "./job-id.js";
import { GiveBack, isRequest, StoppedError } from "./outcomes.js";
import { sleep } from "./platform.js";
import { PollSchedule } from "./poll-schedule.js";
import { Poller } from "./poller.js";
import { type Outcome, Processor } from "./processor.js";
import type { SubscriptionSettings } from "./schemas.js";
import type { PoolMember, Share } from "./slots.js";
import { Stop } from "./stop.js";
import type { Subscription } from "./subscription.js";
import { Condition, Limiter, waitAtMost } from "./waiting.js";

const SERVER_MAX_MESSAGES = 10_000;

/** How many milliseconds an ack that no claim request can carry waits for others, normally and if a caller may be waiting for it. */
const ACK_LINGER = 20;
const AWAITED_ACK_LINGER = 5;

// These durations are in seconds.
/** How long a claim request waits for fast handlers, so that it can carry their acks. */
const CLAIM_LINGER = 0.02;
/** The bounds of the time that requests get between two handlers that block the event loop. */
const MIN_CATCH_UP = 0.005;
const MAX_CATCH_UP = 2;
/** How long a cancelled handler has to return at the end of `drain_timeout`. */
const DRAIN_GRACE = 1;
/** How long the release of a failed message may occupy a slot of a pool. */
const SLOW_RELEASE = 1;
/** How long a stop waits for acks and releases after the last handler, and at least after the last claim request. */
const SETTLE_AFTER_HANDLERS = 10;
const SETTLE_AFTER_CLAIM = 3;

/**
 * A message that occupies a slot. After its handler has returned, a job may still be releasing the message.
 * It has a `turn` if it must run alone.
 */
type Job = { claim: Claim; group: Group; startedAt: number; hasReturned: boolean; failedAt?: number; turn?: Turn };

/** Runs once. With a `share`, its slots belong to a pool. Points in time are values of `performance.now()`. */
export class Dispatcher<T> implements PoolMember, Participant {
  readonly #sizer: ClaimSizer;
  readonly #schedule: PollSchedule;
  readonly #claims: Claims;
  readonly #poller: Poller;
  readonly #backlog: Backlog;
  readonly #processor: Processor<T>;
  readonly #jobs = new Set<Job>();
  /** The jobs that have returned their slots to the pool early, because their releases are slow. */
  readonly #slowReleases = new Set<Job>();
  /** The failed jobs that have left their slots, and keep their keys until they are released. */
  readonly #failed = new Set<Job>();
  readonly #failedReleases: Limiter;
  /** The jobs whose handlers are running, by the ID of their message. */
  readonly #handling = new Map<string, Job>();
  readonly #stop = new Stop();
  readonly #changed = new Condition();
  #finishedJobs = 0;
  /** Whether the latest handler that has succeeded has returned a result. No claim request can carry such an ack. */
  #hasResults = false;
  #pendingGiveBacks = 0;
  /** The milliseconds between two calls of #maintain. A longer gap shows that the event loop was blocked. */
  readonly #tickInterval: number;
  #lastTickAt = performance.now();
  #wasTickLate = false;
  #isCatchingUp = false;
  /** It is set from the start of a claim request until its messages are in the backlog or given back. */
  #isClaiming = false;
  #wasPaused = false;
  #hasDrainTimedOut = false;
  #hasEnded = false;
  #fatal?: unknown;

  constructor(
    readonly subscription: Subscription,
    settings: SubscriptionSettings,
    readonly options: ConsumerOptions<T>,
    readonly share?: Share,
  ) {
    this.#sizer = new ClaimSizer(share?.maxSlots ?? Math.ceil(options.concurrency ?? 1), 1000 * settings.visibility_timeout);
    this.#schedule = new PollSchedule(options.wait ?? undefined);
    const keeper = subscription.startKeeper(settings.visibility_timeout, options.timeout);
    this.#claims = new Claims(subscription, settings.visibility_timeout, undefined, keeper);
    this.#failedReleases = new Limiter(this.#sizer.slots);
    this.#poller = new Poller(subscription, this.#claims, this.#schedule);
    this.#backlog = new Backlog(settings.ordering === "key");
    this.#processor = new Processor(subscription, this.#claims, settings, options, { stop: this.#stop, abort: (error) => this.#abort(error) });
    this.#tickInterval = this.#sizer.horizon / CHECKS_PER_HORIZON / 2; // a tick may then be late by a whole interval
    if (share) share.member = this;
  }

  get active(): number {
    return this.#runningJobs().length - this.#jobsAwaitingTurn().length;
  }

  get waiting(): number {
    return this.#backlog.size + this.#jobsAwaitingTurn().length;
  }

  get family(): object {
    return this.share?.pool ?? this;
  }

  get isStopping(): boolean {
    return this.#stop.hasBegun;
  }

  get hasReady(): boolean {
    return this.#backlog.hasReady;
  }

  /** One reason for each handler that has been cancelled and has not returned. The handler of a cancelled job may take its time. */
  get cancelReasons(): Error[] {
    return this.#runningJobs().flatMap(({ claim: { cancellation } }) => (cancellation.cancelledAt < Infinity ? cancellation.reason! : []));
  }

  /** If every slot is held by a cancelled handler, the reason of one of the cancellations. */
  get stallReason(): Error | undefined {
    const reasons = this.cancelReasons;
    return reasons.length >= this.#sizer.slots ? reasons[0] : undefined;
  }

  /** The error for which results are waiting. */
  get blockedBy(): Error | undefined {
    return this.#claims.results.blockedBy;
  }

  async run(): Promise<void> {
    joinIsolation(this);
    const ticker = setInterval(() => this.#maintain(), this.#tickInterval);
    const claiming = this.#keepClaiming().catch((error: unknown) => this.#abort(error));
    await this.#changed.until(() => this.isStopping);
    await this.#drainHandlers();
    await this.#settleRemaining(claiming);
    clearInterval(ticker);
    this.#hasEnded = true;
    this.#changed.notify();
    leaveIsolation(this);
    if (this.#fatal) throw this.#fatal;
  }

  stop(): void {
    if (this.isStopping) return;
    this.#stop.begin();
    const awaitsResultTopic = (this.options.drain_timeout ?? Infinity) === Infinity;
    this.#claims.stop(awaitsResultTopic);
    this.#processor.stop(awaitsResultTopic);
    void this.#poller.stop();
    void this.#claims.releaseUnhandled(this.#backlog.removeAll());
    void this.#claims.announceStop();
    for (const { turn } of this.#jobsAwaitingTurn()) turn?.end();
    this.#changed.notify();
  }

  pause(): void {
    this.#wasPaused = true;
    this.#poller.endWait();
    void this.#giveBack(this.#backlog.removeAll());
  }

  resume(): void {
    if (this.#wasPaused && !isPaused(this) && !this.isStopping) {
      this.#wasPaused = false;
      this.share?.assumeBacklogBy(performance.now()); // so that the sources of a pool claim in their order again
      queueMicrotask(() => this.#fillSlots()); // after the other sources have resumed
    }
    this.#changed.notify();
  }

  async quiesce(isCancelled: () => boolean): Promise<void> {
    // A hung handler may never return, and its attempt cannot succeed.
    const isBusy = (job: Job): boolean => job.hasReturned || !(job.turn?.isWaiting || this.#isHung(job, performance.now()));
    await this.#changed.until(() => isCancelled() || this.#hasEnded || (!this.#isClaiming && this.#failed.size === 0 && ![...this.#jobs].some(isBusy)));
    this.#claims.flush();
    while (this.#claims.isSettling && !isCancelled()) await this.#claims.waitForRequests();
  }

  /** Starts the first ready message in a free slot, unless requests have to catch up first. */
  startNext(): boolean {
    if (this.#isCatchingUp) return false;
    const now = performance.now();
    if (this.#wasBlocked(now)) {
      void this.#catchUp();
      return false;
    }
    this.share?.pool.acquire(this.share, now);
    const group = this.#backlog.next()!;
    const claim = group.claims.shift()!;
    void this.#runJob({ claim, group, startedAt: now, hasReturned: false });
    if (!this.hasReady) this.wake();
    return true;
  }

  wake(): void {
    this.#changed.notify();
  }

  sendDueRequests(): Promise<void> {
    this.#maintain();
    return this.#claims.waitForRequests();
  }

  async #keepClaiming(): Promise<void> {
    const limit = Math.min(this.options.max_messages ?? DEFAULT_MAX_MESSAGES, SERVER_MAX_MESSAGES);
    this.share?.pool.fill();
    while (!this.isStopping && !this.#needsMessages()) await this.#waitFor(() => this.#needsMessages());
    while (!this.isStopping) {
      const sentAt = performance.now();
      const size = Math.min(this.#claimSize(sentAt), limit);
      const finishedBefore = this.#finishedJobs;
      const wait = this.share?.beginClaim(this.#schedule.wait, sentAt) ?? this.#schedule.wait;
      const isLongPoll = wait > 0;
      const freeSlots = this.#freeSlots();
      this.#isClaiming = true;
      const { claims, more, end, hasFailed, intervals, needsSlots } = await this.#poller.poll(size, wait, freeSlots);
      this.#isClaiming = false;
      Object.assign(this.#sizer, intervals);
      const now = performance.now();
      // Under a rate limit per key, the server may end a response as soon as it fills the free slots.
      const enough = this.#sizer.keyInterval > 0 ? Math.min(size, Math.max(freeSlots, 1)) : size;
      this.share?.recordClaim(claims, enough, isLongPoll ? 0 : now - sentAt, now);
      if (needsSlots) this.share?.assumeBacklogBy(now);
      if (end) this.stop();
      if (this.isStopping) {
        void this.#claims.releaseUnhandled(claims);
        this.share?.pool.fill(); // the other subscriptions continue when a sealed topic is drained
        return;
      }
      // The jobs after a quiet period may be slow, so measure again unless requests must be saved.
      if (isLongPoll && claims.length === 0 && !more && !hasFailed && !this.#schedule.isMetered) this.#sizer.reset();
      const unwanted = isPaused(this) ? claims : this.#backlog.add(claims, now);
      if (unwanted.length > 0) void this.#giveBack(unwanted);
      this.#fillSlots();
      if (this.#schedule.pause > 0) {
        // A settled message ends an idle pause, because it may have unblocked its key.
        await this.#waitFor(() => !hasFailed && this.#finishedJobs > finishedBefore, this.#schedule.pause);
      }
      do {
        await this.#waitFor(() => this.#needsMessages());
        await this.#waitForFastHandlers(claims.length === size);
      } while (!this.isStopping && !this.#needsMessages());
    }
  }

  #needsMessages(): boolean {
    if (this.hasReady || isPaused(this) || this.#claims.results.isBackedUp) return false;
    if (!this.share) return !this.#isSaturated();
    if (this.#slowReleases.size >= this.#sizer.slots) return false;
    const now = performance.now();
    if (!this.share.hasBacklog(now)) {
      // Without a backlog, a poll normally stays open even while all slots are busy, so that the pool learns of new messages.
      if (!this.#mustNotPoll()) return true;
      this.share.assumeBacklogBy(now + this.#sizer.horizon); // it then competes for a slot, and claims when it has won one
      return false;
    }
    // A claim that overtook a release would miss those messages, and report that there is no backlog.
    return this.share.reservedUntil !== undefined && this.#pendingGiveBacks === 0;
  }

  #mustNotPoll(): boolean {
    return needsFreeSlot(this.#sizer) && this.#freeSlots() === 0;
  }

  #freeSlots(): number {
    return this.share?.pool.freeFor(this.share) ?? this.#sizer.slots - this.#jobs.size;
  }

  #claimSize(now: number): number {
    let size = Math.min(this.#capacity(now), this.share?.pool.claimLimit(this.share, now) ?? Infinity);
    if (this.share && needsFreeSlot(this.#sizer)) {
      // Other sources may take all but one of the free slots: during a long poll, or by their weights.
      if (!this.share.hasBacklog(now)) return 1;
      size = Math.min(size, (this.share.weight ? 1 : this.#freeSlots()) + this.#lookahead(now));
    }
    return Math.max(size, 1);
  }

  #isSaturated(): boolean {
    return this.share?.pool.isSaturated ?? this.#jobs.size >= this.#sizer.slots;
  }

  /** Delays a claim request until the handlers that are about to finish have queued their acks. */
  #waitForFastHandlers(wasClaimFull: boolean): Promise<unknown> {
    const now = performance.now();
    // After a full claim the server has more messages, so free slots matter more than one request, unless requests cost money.
    let linger = wasClaimFull || this.#hasResults ? 0 : 1000 * CLAIM_LINGER;
    if (this.#schedule.isMetered) linger = this.#sizer.horizon / 2;
    const estimate = this.#sizer.estimate(now);
    if (estimate === 0 || estimate > linger) linger = 0;
    const slowJobs = [...this.#jobs].filter((job) => now - job.startedAt > this.#sizer.horizon).length;
    return this.#waitFor(() => this.#jobs.size <= slowJobs, linger / 1000);
  }

  #fillSlots(): void {
    if (this.share) {
      this.share.pool.fill();
    } else {
      while (this.hasReady && !this.#isSaturated()) if (!this.startNext()) break;
    }
    this.#changed.notify();
  }

  async #runJob(job: Job): Promise<void> {
    const { claim, group } = job;
    this.#jobs.add(job);
    const outcome = await this.#attempt(job);
    job.hasReturned = true;
    const isSample = typeof outcome === "object" ? !(outcome.error instanceof GiveBack) : outcome === "handled";
    if (outcome === "handled") {
      this.#claims.ack(claim, job.startedAt + this.#sizer.horizon);
      this.#hasResults = claim.result !== undefined;
      const stored = claim.result && this.#processor.storeResult(claim).finally(() => this.#onResultSettled());
      if (this.#poller.isPolling || this.isStopping) this.#claims.flushAcksSoon(this.#ackLinger(claim));
      if (stored && group.claims.length > 0) await this.#storeBeforeFollowers(stored, group);
    } else {
      job.failedAt = performance.now();
      this.#changed.notify(); // the deadline of a stop starts now, and covers the release
      if (typeof outcome === "object" && this.#processor.needsGrace(claim, outcome.error)) return this.#releaseAfterGrace(job, outcome);
      await this.#release(job, outcome);
    }
    this.#leaveSlot(job, isSample);
    this.#finish(job);
  }

  async #release({ claim, group }: Job, outcome: Exclude<Outcome, "handled">): Promise<void> {
    if (outcome === "skipped") return void (await this.#claims.releaseUnhandled([claim]));
    if (outcome !== "lost") {
      const isInterrupted = this.#hasDrainTimedOut && !claim.timedOut && !isRequest(outcome.error);
      await this.#processor.fail(claim, isInterrupted ? new StoppedError() : outcome.error, group.claims.length > 0);
    }
    // The later messages of the key must not overtake a message that will be redelivered.
    await this.#claims.releaseUnhandled(group.claims.splice(0));
  }

  /** A failure needs no slot to learn whether a stop has caused it. It keeps one only while earlier failures wait for a request. */
  async #releaseAfterGrace(job: Job, outcome: { error: unknown }): Promise<void> {
    this.#failed.add(job);
    let isReleased = false;
    const released = this.#stop.grace().then(async () => {
      await this.#failedReleases.run(() => this.#release(job, outcome));
      isReleased = true;
      this.#changed.notify();
    });
    await this.#changed.until(() => isReleased || !this.#failedReleases.hasQueue);
    this.#leaveSlot(job, true);
    this.#fillSlots();
    await released;
    this.#failed.delete(job);
    this.#finish(job);
  }

  /** `isSample` says whether the job's duration tells how long handlers take. */
  #leaveSlot(job: Job, isSample: boolean): void {
    const now = performance.now();
    if (isSample && !job.claim.cancellation.isJobCancelled) this.#sizer.record(now - job.startedAt, now);
    const slowKey = this.#failed.has(job) ? [] : this.#removeSlowKey(job.group, now);
    if (slowKey.length > 0) void this.#giveBack(slowKey);
    this.#jobs.delete(job);
    if (!this.#slowReleases.delete(job)) this.share?.pool.release(this.share);
  }

  /** Lets the job's key continue, and the other jobs if it has run alone. */
  #finish({ turn, group }: Job): void {
    turn?.end();
    this.#finishedJobs++;
    this.#backlog.finish(group);
    this.#fillSlots();
  }

  /** Returns how long the ack of a job that still has its slot waits for those of other handlers. */
  #ackLinger({ result, features }: Claim): number {
    if (!(result || features.jobs) || this.#schedule.isMetered) return ACK_LINGER;
    return this.#jobs.size > 1 || this.hasReady ? AWAITED_ACK_LINGER : 0;
  }

  /** The server may yet refuse a result, and the later messages of its key must not overtake it then. */
  async #storeBeforeFollowers(stored: Promise<Stored>, group: Group): Promise<void> {
    this.#claims.results.flush();
    this.#changed.notify(); // the handler has returned, so the deadline of a stop starts now
    const { isStored } = await stored;
    if (!isStored) await this.#claims.releaseUnhandled(group.claims.splice(0));
  }

  /** Claims may have waited for the result, and its ack may have unblocked its key. */
  #onResultSettled(): void {
    this.#finishedJobs++;
    this.#changed.notify();
  }

  /** Makes the job's attempt, unless an earlier delivery of its message is still running here, or succeeds after losing its claim. */
  async #attempt(job: Job): Promise<Outcome> {
    const { claim, group } = job;
    const { id } = claim.entry;
    const earlier = this.#handling.get(id);
    if (earlier) {
      await this.#waitFor(() => earlier.hasReturned || this.#hasOutlastedGrace(earlier, performance.now()), CANCEL_GRACE);
      if (this.isStopping && !earlier.hasReturned) return "skipped";
      if (this.#handling.has(id)) return { error: new GiveBack(stillRunning(reportedId(claim)), CANCEL_GRACE) };
    }
    if (this.#claims.repeatsLateAck(claim)) return "handled";
    if (claim.entry.run_alone) {
      const hasTurn = await this.#waitForTurn(job);
      if (!hasTurn) return "skipped";
    }
    this.#handling.set(id, job);
    group.runningId = id;
    const outcome = await this.#processor.attempt(claim);
    group.runningId = undefined;
    this.#handling.delete(id);
    return outcome;
  }

  /** Waits until a job can run alone, and returns false if its message must be given back instead. */
  async #waitForTurn(job: Job): Promise<boolean> {
    if (this.isStopping) return false;
    job.turn = new Turn(this);
    const waiting = job.turn.wait();
    // A crash during the wait must not use up the last attempt, but one after the start must.
    await waitAtMost(EXCUSE_INTERVAL, waiting);
    while (job.turn.isWaiting && !job.claim.isExcused) {
      await this.#claims.setExcuse([job.claim], true);
      if (!job.claim.isExcused) await waitAtMost(EXCUSE_INTERVAL, waiting);
    }
    const result = await waiting;
    if (result === "ended") return false;
    while (job.claim.isExcused !== false && !this.isStopping && this.#claims.holds(job.claim)) {
      await this.#claims.setExcuse([job.claim], false);
      if (job.claim.isExcused === undefined) await sleep(EXCUSE_INTERVAL);
    }
    job.startedAt = performance.now();
    if (result === "crowded") {
      const id = reportedId(job.claim);
      const message = `message ${id} may have crashed a worker, but cannot run alone: other consumers are still busy after ${UNRELATED_LIMIT} s`;
      this.subscription.warn(toError({ code: "not_isolated", message, details: { id } }));
    }
    return !this.isStopping;
  }

  /** Removes the followers of a handler that has just returned, if they would keep the last slot from other keys for long. */
  #removeSlowKey(group: Group, now: number): Claim[] {
    if (!this.#isSaturated() || group.claimedAt > this.#staleCutoff(now)) return [];
    return starvesOtherKeys(this.#sizer, group.claims.length, now) ? group.claims.splice(0) : [];
  }

  #wasBlocked(now: number): boolean {
    return this.#wasTickLate || now - this.#lastTickAt > 2 * this.#tickInterval;
  }

  /** Holds back the next handler until the due requests have completed, which takes many turns of the event loop. */
  async #catchUp(): Promise<void> {
    this.#isCatchingUp = true;
    await sleep(MIN_CATCH_UP);
    const members = this.share?.pool.members ?? [this];
    await waitAtMost(MAX_CATCH_UP, Promise.all(members.map((member) => member.sendDueRequests())));
    this.#isCatchingUp = false;
    this.#wasTickLate = false;
    this.#lastTickAt = performance.now();
    this.#fillSlots();
  }

  /** Gives back the messages that cannot start soon, and sends the acks and extensions that are due. */
  #maintain(): void {
    const now = performance.now();
    this.#wasTickLate = this.#wasBlocked(now);
    this.#lastTickAt = now;
    const running = this.#runningJobs();
    for (const job of running) {
      if (job.turn?.isWaiting ? !this.#claims.holds(job.claim) : this.#isHung(job, now)) job.turn?.end();
    }
    const stale = this.#removeStale(now);
    if (stale.length > 0) void this.#giveBack(stale);
    this.#claims.maintain(now);
    void this.#claims.reportOverdue(running.filter((job) => job.claim.timedOut && this.#isHung(job, now)).map(({ claim }) => claim));
    if (this.isStopping) void this.#claims.announceStop();
    if (this.share) this.#maintainPool(this.share, now);
    this.#changed.notify(); // a handler may have been cancelled, or count as hung by now
  }

  /** Keeps releases and claim requests that hang from holding up the other subscriptions, and ends a poll that has lost its slot. */
  #maintainPool(share: Share, now: number): void {
    if (this.#claims.results.isBackedUp) share.clearBacklog(); // the other sources get its reserved slots
    if (this.#mustNotPoll()) this.#poller.endWait();
    else if (needsFreeSlot(this.#sizer)) this.wake(); // it may poll again
    for (const job of this.#jobs) {
      if (now - (job.failedAt ?? now) < 1000 * SLOW_RELEASE || this.#slowReleases.has(job)) continue;
      this.#slowReleases.add(job);
      share.pool.release(share);
    }
    share.pool.fill();
  }

  /** Removes the messages that have waited too long for a slot, or behind a cancelled handler of their key. */
  #removeStale(now: number): Claim[] {
    const cutoff = this.#staleCutoff(now);
    const startingSoon = Math.min(this.#capacity(now), this.share?.pool.expectedStarts(this.share, now) ?? Infinity);
    const stale = this.#backlog.removeReady(cutoff, startingSoon);
    for (const { claim, group } of this.#runningJobs()) {
      if (claim.cancellation.reason && group.key !== undefined) stale.push(...this.#backlog.removeFollowers(group.key, cutoff));
    }
    return stale;
  }

  async #giveBack(claims: Claim[]): Promise<void> {
    this.#pendingGiveBacks++;
    await this.#claims.releaseUnhandled(claims);
    this.#pendingGiveBacks--;
    this.#changed.notify();
  }

  /** Returns whether a handler has failed by its cancellation, and has not returned within the grace period. */
  #isHung(job: Job, now: number): boolean {
    return job.claim.cancellation.failure !== undefined && this.#hasOutlastedGrace(job, now);
  }

  #hasOutlastedGrace({ claim }: Job, now: number): boolean {
    return claim.cancellation.cancelledAt <= now - 1000 * Math.min(CANCEL_GRACE, this.#claims.visibilityTimeout);
  }

  /** Waits for the running handlers, and cancels those that exceed `drain_timeout`. */
  async #drainHandlers(): Promise<void> {
    const timeout = this.options.drain_timeout ?? Infinity;
    await this.#changed.until(() => this.active === 0, timeout);
    const count = this.active;
    if (count === 0) return;
    const message = `${count} handler(s) were still running ${timeout} s after the stop, and have been cancelled`;
    const error = toError({ code: "drain_timeout", message, details: { count } });
    this.#hasDrainTimedOut = true;
    for (const job of this.#runningJobs()) job.claim.cancellation.cancel(error);
    this.subscription.warn(error);
    await this.#changed.until(() => this.active === 0, DRAIN_GRACE);
  }

  /** Waits for the last claim request and for all acks and releases, which share one deadline. Without a `drain_timeout`, acks have none. */
  async #settleRemaining(claiming: Promise<void>): Promise<void> {
    const finished = new AbortController();
    const afterHandlers = sleep(SETTLE_AFTER_HANDLERS, finished.signal);
    await claiming;
    const afterClaim = sleep(SETTLE_AFTER_CLAIM, finished.signal);
    void Promise.all([afterHandlers, afterClaim]).then(async () => {
      if ((this.options.drain_timeout ?? Infinity) === Infinity) await this.#changed.until(() => this.#hasEnded || !this.#claims.hasFinishedWork);
      this.#claims.abort();
    });
    await this.#changed.until(() => this.#failed.size === 0 && [...this.#jobs].every((job) => !job.hasReturned));
    await this.#claims.close();
    finished.abort();
  }

  #abort(error: unknown): void {
    this.#fatal ??= error;
    this.share?.onFailure(error);
    this.stop();
  }

  /** Waits until `isMet` returns true, `seconds` have passed, or the consumer stops. */
  #waitFor(isMet: () => boolean, seconds?: number): Promise<void> {
    return this.#changed.until(() => this.isStopping || isMet(), seconds);
  }

  #capacity(now: number): number {
    return this.#sizer.slots - this.#jobs.size + this.#lookahead(now);
  }

  #lookahead(now: number): number {
    return this.#sizer.lookahead(Array.from(this.#jobs, (job) => now - job.startedAt), now);
  }

  /** Messages that were claimed by the returned time have waited too long. */
  #staleCutoff(now: number): number {
    return now - staleAfter(this.#sizer, this.share !== undefined);
  }

  #jobsAwaitingTurn(): Job[] {
    return this.#runningJobs().filter((job) => job.turn?.isWaiting);
  }

  #runningJobs(): Job[] {
    return [...this.#jobs].filter((job) => !job.hasReturned);
  }
}
