// Looking up a job's result, and waiting for it or for the end of a subscription.
import type { Connection } from "./connection.js";
import { isRetryable, SpillwayError, toError } from "./errors.js";
import { SETTINGS_MEDIA_TYPE, TIMEOUT } from "./http.js";
import type { Entry, Message } from "./messages.js";
import { sleep, type Strings } from "./platform.js";
import { backoffDelay, retry } from "./retry.js";
import type { SubscriptionStatus } from "./schemas.js";
import { UPLOAD_OPTIONS } from "./upload.js";
import { BOOLEAN, NAME, optional } from "./validate.js";

/** The seconds of the longest long poll. */
const MAX_WAIT = 20;
/** The seconds that a request gets beyond its wait, even at the end of the timeout. */
const MIN_MARGIN = 2;
/** After these errors, the subscription may have another result topic by now. */
const OUTDATED_CODES = ["result_lookup_disabled", "topic_not_found"];

/** What has become of a job. `T` is the type of `result.json()`. */
export type JobResult<T = unknown> = {
  /** It is "finished" if the job has ended and no result can be found. */
  state: "pending" | "succeeded" | "dead_lettered" | "cancelled" | "finished";
  /** What a pending job is doing. */
  phase?: "delayed" | "queued" | "running" | "retrying";
  /** The job's key, which is in `key_base64` if it is not UTF-8. */
  key?: string;
  key_base64?: string;
  attempts?: number;
  /** Why the job was dead-lettered, or why the last attempt of a pending job has failed. */
  reason?: string;
  /** The last value that a handler has reported. */
  progress?: unknown;
  /** When a job that is delayed or retrying can be claimed. */
  due_at?: string;
  /** The message in the result topic, if the job has succeeded. */
  result?: Message<T>;
  /** The job's ID in its topic. A delayed job has none until it is due. */
  job_id?: string;
  /** Why a finished job has no result. */
  detail?: string;
};

export type LookupOptions = {
  /** Without it, the client reads the result topic from the subscription once. */
  result_topic?: string;
  /** With false, a large result is left for `result.stream()` or `result.save(path)`. */
  download?: boolean;
};

export type WaitOptions = {
  /** Seconds after which the wait fails with a WaitTimeoutError. By default there is no limit. */
  timeout?: number;
  signal?: AbortSignal;
};

export const LOOKUP_OPTIONS = { result_topic: optional(NAME), download: optional(BOOLEAN) };
export const WAIT_OPTIONS = {
  timeout: optional(["a number of at least 0", (value) => typeof value === "number" && value >= 0]),
  signal: UPLOAD_OPTIONS.signal,
};

/** `path` is that of the subscription, and `pathIn` returns that of the job's result in a topic. */
export type JobQuery = { topic: string; subscription: string; path: string; resultTopic?: string; pathIn(resultTopic: string): string };
export type Found = Omit<JobResult, "result"> & { resultTopic: string; lookupPath: string; result?: Entry };

/** Sends a GET request, of which the server may hold the response for `wait` seconds. */
type Get = <T>(path: string, wait?: number, headers?: Strings) => Promise<T>;

/** The lookups of one client. */
export class Lookups {
  /** The result topics, by the path of their subscription. */
  readonly #resultTopics = new Map<string, string>();

  constructor(readonly connection: Connection) {}

  get(query: JobQuery): Promise<Found> {
    const { connection } = this;
    const get: Get = <T>(path: string, _wait?: number, headers?: Strings) =>
      retry(connection.retryFor, async (timeout) => (await connection.send<T>("GET", path, undefined, { timeout, headers })).json);
    return this.#request(query, get, 0);
  }

  wait(query: JobQuery, id: string, options: WaitOptions): Promise<Found> {
    const subject = `the result of job ${id} (topic ${query.topic}, subscription ${query.subscription})`;
    return pollUntil(this.connection, subject, options, async (get, remaining) => {
      const found = await this.#request(query, get, Math.min(remaining, MAX_WAIT));
      return found.state === "pending" ? undefined : found;
    });
  }

  async #request({ topic, subscription, path, resultTopic, pathIn }: JobQuery, get: Get, wait: number): Promise<Found> {
    const lookIn = async (name: string): Promise<Found> => {
      const lookupPath = `${pathIn(name)}?${new URLSearchParams({ topic, subscription })}`;
      return { ...(await get<Found>(wait > 0 ? `${lookupPath}&wait=${wait.toFixed(3)}` : lookupPath, wait)), resultTopic: name, lookupPath };
    };
    if (resultTopic) return lookIn(resultTopic);
    const remembered = this.#resultTopics.get(path);
    try {
      if (remembered) return await lookIn(remembered);
    } catch (error) {
      if (!(error instanceof SpillwayError && OUTDATED_CODES.includes(error.code))) throw error;
      this.#resultTopics.delete(path);
    }
    const current = (await get<SubscriptionStatus>(path, 0, { accept: SETTINGS_MEDIA_TYPE })).config.result_topic;
    if (!current) throw toError({ code: "result_lookup_disabled", message: `subscription ${subscription} of topic ${topic} has no result_topic` });
    this.#resultTopics.set(path, current);
    return lookIn(current);
  }
}

/** Waits until the job at `path`, in a job queue, has ended. */
export function waitForJob(connection: Connection, path: string, subject: string, options: WaitOptions): Promise<JobResult> {
  return pollUntil(connection, subject, options, async (get, remaining) => {
    const wait = Math.min(remaining, MAX_WAIT);
    const job = await get<JobResult>(`${path}?wait=${wait.toFixed(3)}`, wait);
    return job.state === "pending" ? undefined : job;
  });
}

export function waitForEnd(connection: Connection, path: string, subject: string, options: WaitOptions): Promise<SubscriptionStatus> {
  return pollUntil(connection, subject, options, async (get) => {
    const subscription = await get<SubscriptionStatus>(path);
    const { end, totals, completion } = subscription.status;
    return end && (!totals || completion) ? subscription : undefined; // the totals are final only when the end has been announced
  });
}

const secondsUntil = (time: number): number => Math.max(time - performance.now(), 0) / 1000;

/** Returns the first value of `poll` other than undefined. An outage does not end it, however short the client's `retry_for` is. */
async function pollUntil<T>(
  connection: Connection,
  subject: string,
  { timeout, signal }: WaitOptions,
  poll: (get: Get, remaining: number) => Promise<T | undefined>,
): Promise<T> {
  const deadline = performance.now() + 1000 * (timeout ?? Infinity);
  const get: Get = async <R>(path: string, wait = 0, headers?: Strings) => {
    const options = { signal, headers, timeout: Math.min(Math.max(secondsUntil(deadline), wait + MIN_MARGIN), TIMEOUT) };
    return (await connection.send<R>("GET", path, undefined, options)).json;
  };
  let failure: SpillwayError | undefined;
  for (let polls = 0; ; polls++) {
    let nextAt = performance.now() + 1000 * backoffDelay(polls); // a long poll has usually taken longer than this already
    try {
      const value = await poll(get, secondsUntil(deadline));
      if (value !== undefined) return value;
      failure = undefined;
    } catch (error) {
      signal?.throwIfAborted();
      if (!isRetryable(error)) throw error;
      if (!failure) connection.warn(`waiting for ${subject} failed and is being retried: ${error.message}`);
      failure = error;
      nextAt = Math.max(nextAt, performance.now() + 1000 * error.retry_after);
    }
    if (secondsUntil(deadline) === 0) {
      const last = failure ? `; the last request failed with ${failure.message}` : "";
      throw Object.assign(toError({ code: "wait_timeout", message: `waiting for ${subject} timed out after ${timeout} s${last}` }), { cause: failure });
    }
    await sleep(secondsUntil(Math.min(nextAt, deadline)), signal);
  }
}
