// What uploads and downloads share: their limits, the stall timeout, the errors of object stores, and parallel tasks.
import type { Connection } from "./connection.js";
import { SpillwayError } from "./errors.js";
import { abortAfter, responseError } from "./http.js";
import type { ApiResponse } from "./platform.js";
import { MAX_TIMER } from "./waiting.js";

/** A body of up to this size travels in one request. */
export const SINGLE_REQUEST_BYTES = 16 << 20;
/** How many parts or ranges travel at once. */
export const MAX_PARALLEL = 12;
/** How often in a row a rejected URL is replaced. If new ones are rejected too, the cause is not their age. */
export const MAX_RENEWALS = 2;

/** S3 reports these with a status of 4xx, although another attempt may succeed. */
const TRANSIENT_STORE_CODES = /^(RequestTimeout|IncompleteBody|ConditionalRequestConflict|OperationAborted)$/;
const EXPIRED_STORE_CODES = /^(ExpiredToken|TokenRefreshRequired)$/;

/** Aborts one attempt of a transfer when it has waited too long for the network, or when `cancelled` aborts. */
export class StallTimer {
  readonly #controller = new AbortController();
  readonly #cancel = (): void => this.#controller.abort();
  #stop?: () => void;
  #isClosed = false;

  constructor(readonly cancelled?: AbortSignal) {
    cancelled?.throwIfAborted();
    cancelled?.addEventListener("abort", this.#cancel);
  }

  get signal(): AbortSignal {
    return this.#controller.signal;
  }

  /** Starts or restarts the timer. */
  start(seconds: number): void {
    this.stop();
    if (this.#isClosed) return; // a response can arrive before the source has reported its end
    this.#stop = abortAfter(Math.min(seconds, MAX_TIMER), this.#controller, "the transfer stalled");
  }

  /** Stops the timer while the transfer waits for the application. */
  stop(): void {
    this.#stop?.();
  }

  /** Ends the attempt. An unfinished request is aborted, so that its connection is closed. */
  close(isFinished: boolean): void {
    this.stop();
    this.#isClosed = true;
    this.cancelled?.removeEventListener("abort", this.#cancel);
    if (!isFinished) this.#cancel();
  }
}

/** Returns the error for a response to a presigned URL. Of an XML error, only the code is kept, because the rest may quote the URL. */
export function storeError(response: ApiResponse, text: string): SpillwayError {
  const error = responseError(response, text);
  const store_code = /<Code>(\w{1,64})<\/Code>/.exec(text)?.[1];
  Object.assign(error.details, { status: response.status }, store_code && { store_code });
  if (!store_code) return error;
  error.message += ` (${store_code})`;
  return Object.assign(error, { retryable: error.retryable || TRANSIENT_STORE_CODES.test(store_code) });
}

/** Returns the status of the response that a `storeError` stands for. */
export const statusOf = (error: unknown): unknown => (error instanceof SpillwayError ? error.details.status : undefined);

/** Returns whether a store has rejected a URL in a way that a new URL may cure. */
export function isUrlRejected(error: unknown): boolean {
  return error instanceof SpillwayError && (statusOf(error) === 403 || EXPIRED_STORE_CODES.test(String(error.details.store_code)));
}

/** Returns the seconds for which a URL is still valid, by the server's clock. */
export function secondsLeft(connection: Connection, { expires_at }: { expires_at?: string }): number {
  return expires_at ? (Date.parse(expires_at) - Date.now() - connection.clockOffset) / 1000 : Infinity;
}

/** Runs tasks concurrently, and cancels all of them when one fails or `signal` aborts. */
export class TaskGroup {
  /** Each task has its own controller, because Node.js warns about a signal with more than ten listeners. */
  readonly #running = new Map<AbortController, Promise<void>>();
  readonly #onAbort = (): void => this.cancel(this.signal?.reason);
  #failure?: { error: unknown };

  constructor(readonly signal?: AbortSignal) {
    if (signal?.aborted) this.#onAbort();
    signal?.addEventListener("abort", this.#onAbort);
  }

  start(task: (signal: AbortSignal) => Promise<void>): void {
    const controller = new AbortController();
    if (this.#failure) controller.abort(this.#failure.error);
    const finished = task(controller.signal).catch((error: unknown) => this.cancel(error));
    this.#running.set(controller, finished.finally(() => this.#running.delete(controller)));
  }

  cancel(error: unknown): void {
    this.#failure ??= { error };
    for (const controller of this.#running.keys()) controller.abort(this.#failure.error);
  }

  /** Waits until all tasks have ended, including those that they start, and throws the first failure. */
  async wait(): Promise<void> {
    while (this.#running.size > 0) await Promise.all(this.#running.values());
    this.signal?.removeEventListener("abort", this.#onAbort);
    if (this.#failure) throw this.#failure.error;
  }
}
