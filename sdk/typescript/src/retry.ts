// Retrying requests with backoff.
import { isRetryable, type Results, type SpillwayError, toError } from "./errors.js";
import { TIMEOUT } from "./http.js";
import { sleep } from "./platform.js";

/** The seconds that an attempt gets even at the end of the retry period. */
const MIN_TIMEOUT = 1;
const FIRST_BACKOFF = 0.05;
const MAX_BACKOFF = 5;

/** Returns the seconds to wait after a failure that follows `retries` earlier ones, with jitter. */
export const backoffDelay = (retries: number): number => (Math.min(FIRST_BACKOFF * 2 ** retries, MAX_BACKOFF) * (1 + Math.random())) / 2;

/** Makes one attempt, which should take at most `timeout` seconds. */
type Attempt<T> = (timeout: number) => Promise<T>;

/** After a conflict with `if_modified_at`, only the caller can retry, because it has to read the topic again. */
export const canRetry = (error: unknown): error is SpillwayError => isRetryable(error) && error.details.field !== "if_modified_at";

/** Counts the steps by which a transfer has advanced. */
export type Progress = { count: number };

/**
 * Calls `attempt`, and retries its retryable errors for `period` seconds, or until `signal` aborts.
 * An attempt of a transfer may take any time, so with `progress`, the period begins at the first failure after the latest step.
 */
export async function retry<T>(period: number, attempt: Attempt<T>, signal?: AbortSignal, progress?: Progress): Promise<T> {
  let deadline = performance.now() + 1000 * period;
  let countAtFailure: number | undefined;
  const remaining = (): number => (deadline - performance.now()) / 1000;
  for (let retries = 0; ; retries++) {
    try {
      // A period of zero turns off retries, and says nothing about the duration of the only attempt.
      return await attempt(period > 0 ? Math.min(Math.max(remaining(), MIN_TIMEOUT), TIMEOUT) : TIMEOUT);
    } catch (error) {
      if (!canRetry(error)) throw error;
      if (progress && progress.count !== countAtFailure) {
        countAtFailure = progress.count;
        deadline = performance.now() + 1000 * period;
        retries = 0;
      }
      const delay = error.retry_after + backoffDelay(retries);
      if (delay > remaining()) throw error;
      await sleep(delay, signal);
      signal?.throwIfAborted();
    }
  }
}

/** Copies earlier successes over errors, because a retry can be throttled or refused for a stored message. */
function keepSuccesses(earlier: Results["results"], latest: Results["results"]): void {
  if (earlier.length !== latest.length) return;
  for (const [i, result] of earlier.entries()) {
    if (!result.error && latest[i]?.error) latest[i] = result;
  }
}

/** Works like `retry`, and also retries while an entry of the response's `results` has a retryable error. */
export async function retryBatch<T extends Partial<Results>>(period: number, attempt: Attempt<T>, signal?: AbortSignal): Promise<T> {
  let response: T | undefined;
  const attemptAll = async (timeout: number): Promise<T> => {
    const earlier = response?.results;
    response = await attempt(timeout);
    if (earlier && response.results) keepSuccesses(earlier, response.results);
    const failure = response.results?.find((result) => result.error?.retryable)?.error;
    if (failure) throw toError(failure);
    return response;
  };
  try {
    return await retry(period, attemptAll, signal);
  } catch (error) {
    if (response) return response; // the caller needs to see which entries have succeeded
    throw error;
  }
}
