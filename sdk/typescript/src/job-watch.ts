// Sending the progress of a worker's jobs, and learning which of them are cancelled.
import type { Cancellation } from "./cancellation.js";
import { isRetryable, jobCancelled, type Results } from "./errors.js";
import type { Features } from "./features.js";
import { reportedId } from "./job-id.js";
import type { Json } from "./platform.js";
import type { Subscription } from "./subscription.js";

// These durations are in milliseconds.
/** The time between two rounds of requests, and how long a job is held before it causes a check. */
const ROUND_INTERVAL = 1000;
/** The time between two rounds where requests are billed. These rounds have no checks. */
const METERED_ROUND_INTERVAL = 5000;

/** In seconds. It is short, because a release waits for its job's progress. */
const REQUEST_TIMEOUT = 3;
/** This many values fit into a request to Lambda. */
export const MAX_VALUES = 1000;
const MAX_RECEIPTS = 10_000;

/** The fields of a claim that the watch uses. */
type Watched = { entry: { id: string; receipt: string }; cancellation: Cancellation; features: Features };

/** `unsent` is the latest progress as JSON. A job has one value in flight at a time, so that an older one cannot overwrite a newer. */
export type Progress = { unsent?: string; sending?: Promise<unknown> };

type State = Progress & { heldSince: number; isConcluded?: boolean };

type ExtendOptions = { signal?: AbortSignal; timeout: number };

/** Splits items into the fewest requests. */
export function* batches<T>(items: T[], size = MAX_RECEIPTS): Generator<T[]> {
  for (let i = 0; i < items.length; i += size) yield items.slice(i, i + size);
}

/**
 * Watches the claims of one subscription. It works in rounds, whose rate depends neither on the number of jobs nor on how often they
 * report: one request has the progress of all jobs with a new value, and one checks the others. Claims outside a job queue cost nothing.
 */
export class JobWatch {
  /** In the order of their claims. */
  readonly #jobs = new Map<Watched, State>();
  #pollsCancels = false;
  #lastRoundAt = -Infinity;
  #round?: { dueAt: number; timer: ReturnType<typeof setTimeout> };
  #check?: AbortController;
  #isFailing = false;

  /** Without `canSend`, it only keeps the latest values. */
  constructor(readonly subscription: Subscription, readonly canSend = true) {}

  add(claim: Watched): void {
    if (!claim.features.jobs) return;
    this.#jobs.set(claim, { heldSince: performance.now() });
    this.#pollsCancels = claim.features.cancelPoll && this.canSend;
    this.#scheduleCheck();
  }

  /** Stops watching a claim, and drops its unsent progress. */
  remove(claim: Watched): void {
    if (!this.#jobs.delete(claim) || this.#jobs.size > 0) return;
    clearTimeout(this.#round?.timer);
    this.#round = undefined;
    this.#check?.abort();
  }

  /** Stops watching claims, and makes one attempt to send their unsent progress. It returns a promise only if there is a request to wait for. */
  finish(claims: Watched[]): Promise<void> | undefined {
    const pending = this.#statesOf(claims).filter(([, { unsent, sending }]) => unsent || sending);
    for (const claim of claims) this.remove(claim);
    if (pending.length === 0) return undefined;
    for (const [, state] of pending) state.isConcluded = false;
    return Promise.all(pending.map(([, { sending }]) => sending)).then(() => this.#sendProgress(pending));
  }

  /** Leaves the progress that is not stored yet to a claim's ack, which must wait for `sending` before it reads `unsent`. */
  conclude(claim: Watched): Progress | undefined {
    const state = this.#jobs.get(claim);
    if (!state?.unsent && !state?.sending) return undefined;
    state.isConcluded = true;
    return state;
  }

  /** Replaces the unsent progress of a claim. */
  report(claim: Watched, progress: string): void {
    const state = this.#jobs.get(claim);
    if (!state || claim.cancellation.isJobCancelled) return;
    state.unsent = progress;
    if (this.canSend) this.#schedule(performance.now());
  }

  /** Makes one attempt to extend claims. The request carries their unsent progress, and its response may cancel them. */
  extend(claims: Watched[], fields: Json, options: ExtendOptions): Promise<Results> {
    return this.#send(claims, this.#statesOf(claims).filter(isDue).slice(0, MAX_VALUES), fields, options);
  }

  /** Checks all jobs now, outside the rounds. */
  async checkNow(): Promise<void> {
    await this.#checkAll([...this.#jobs.keys()].filter(({ cancellation }) => !cancellation.isJobCancelled));
  }

  #statesOf(claims: Watched[]): [Watched, State][] {
    return claims.filter((claim) => this.#jobs.has(claim)).map((claim) => [claim, this.#jobs.get(claim)!]);
  }

  #scheduleCheck(): void {
    const [oldest] = this.#jobs.values();
    if (oldest && this.#pollsCancels) this.#schedule(oldest.heldSince + ROUND_INTERVAL);
  }

  /** Makes sure of a round at `wantedAt`, or as soon after it as the rate allows. */
  #schedule(wantedAt: number): void {
    const dueAt = Math.max(wantedAt, this.#lastRoundAt + (this.#pollsCancels ? ROUND_INTERVAL : METERED_ROUND_INTERVAL));
    if (this.#round && this.#round.dueAt <= dueAt) return;
    clearTimeout(this.#round?.timer);
    this.#round = { dueAt, timer: setTimeout(() => this.#runRound(dueAt), Math.max(dueAt - performance.now(), 0)) };
  }

  #runRound(dueAt: number): void {
    this.#round = undefined;
    const now = Math.max(performance.now(), dueAt); // a timer may fire slightly early
    const jobs = [...this.#jobs];
    const reporting = jobs.filter(isDue);
    const others = jobs.filter((job) => !isDue(job) && !job[0].cancellation.isJobCancelled);
    const isCheckDue = this.#pollsCancels && jobs.some(([, { heldSince }]) => now >= heldSince + ROUND_INTERVAL);
    if (reporting.length > 0 || isCheckDue) this.#lastRoundAt = now;
    void this.#sendProgress(reporting);
    if (isCheckDue && !this.#check && others.length > 0) void this.#sendCheck(others.map(([claim]) => claim));
    this.#scheduleCheck();
  }

  async #sendProgress(jobs: [Watched, State][]): Promise<void> {
    const requests = Array.from(batches(jobs.filter(isDue), MAX_VALUES), (batch) =>
      this.#reportOutage(this.#send(batch.map(([claim]) => claim), batch, {}, { timeout: REQUEST_TIMEOUT })),
    );
    await Promise.all(requests);
  }

  async #sendCheck(claims: Watched[]): Promise<void> {
    this.#check = new AbortController();
    await this.#checkAll(claims, this.#check.signal);
    this.#check = undefined;
  }

  async #checkAll(claims: Watched[], signal?: AbortSignal): Promise<void> {
    for (const batch of batches(claims)) await this.#reportOutage(this.#send(batch, [], { check: true }, { signal, timeout: REQUEST_TIMEOUT }), signal);
  }

  /** Warns of the first of a series of failures. */
  async #reportOutage(request: Promise<unknown>, signal?: AbortSignal): Promise<void> {
    try {
      await request;
      this.#isFailing = false;
    } catch (error) {
      if (signal?.aborted) return;
      if (!this.#isFailing) this.subscription.warn(error);
      this.#isFailing = true;
    }
  }

  /** Sends a request to `extend` with the progress of `reporting`. A value whose failure may pass is sent again, unless a newer one waits. */
  async #send(claims: Watched[], reporting: [Watched, State][], fields: Json, options: ExtendOptions): Promise<Results> {
    const values = reporting.map(([, { unsent }]) => unsent!);
    const progress = reporting.map(([{ entry }], i) => ({ receipt: entry.receipt, value: JSON.parse(values[i]!) as unknown }));
    const receipts = claims.map(({ entry }) => entry.receipt);
    const request = this.subscription.update("extend", receipts, progress.length > 0 ? { ...fields, progress } : fields, options);
    const failed = request.then(
      ({ results }) => new Set(claims.filter((_, i) => results[i]!.error?.retryable)),
      (error: unknown) => new Set(isRetryable(error) || options.signal?.aborted ? claims : []),
    );
    for (const [i, [claim, state]] of reporting.entries()) {
      state.unsent = undefined;
      state.sending = failed.then((retryable) => {
        state.sending = undefined;
        if (retryable.has(claim)) state.unsent ??= values[i];
        if (state.unsent) this.report(claim, state.unsent);
      });
    }
    const response = await request;
    for (const [i, claim] of claims.entries()) {
      if (response.results[i]!.cancelled) claim.cancellation.cancelJob(jobCancelled(reportedId(claim)));
    }
    return response;
  }
}

const isDue = ([, { unsent, sending, isConcluded }]: [Watched, State]): boolean => unsent !== undefined && !sending && !isConcluded;
