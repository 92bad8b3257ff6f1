// One job of a job queue, as its sender sees it.
import { change } from "./changes.js";
import { type Client, connection, jobRoute, lookups, route } from "./client.js";
import { jobCancelled, SpillwayError, toError } from "./errors.js";
import { type JobResult, LOOKUP_OPTIONS, type LookupOptions, WAIT_OPTIONS } from "./lookup.js";
import type { Message } from "./messages.js";
import { validateOptions } from "./outgoing.js";
import { abortable, type Bytes, platform } from "./platform.js";
import type { WaitOptions } from "./waiter.js";

export type JobState = JobResult["state"];

/** How a job is doing. */
export interface JobStatus {
  /** It is "finished" if the job was acknowledged without a result, or if its outcome is no longer known, which `detail` then says. */
  state: JobState;
  /** What a pending job is doing. */
  phase?: JobResult["phase"];
  /** The last value that a handler has reported. */
  progress?: unknown;
  /** The deliveries since the job was submitted or last retried, including one that is running. */
  attempts: number;
  /** Why the job has failed, or why the last attempt of a pending job has. */
  error?: string;
  /** It is bytes only if it is not UTF-8. */
  key?: string | Bytes;
  /** When a job that is delayed or retrying can start. */
  due_at?: Date;
  detail?: string;
}

/** `cancelled` is false if the job had ended in another way. `running` says that its handler may not have stopped yet. */
export type CancelResult = { cancelled: boolean; running?: boolean; state: JobState };
/** `retried` is false unless the job had failed. */
export type RetryResult = { retried: boolean; state: JobState };

/** The names of a job queue's parts. */
export type JobQueueNames = { name: string; subscription: string; result_topic?: string };

/** Holds only the job's ID, so each method asks the server. `R` is the type of the result's `json()`. */
export class Job<R = unknown> {
  readonly #client: Client;
  readonly #queue: JobQueueNames;
  readonly #path: string;

  /** Use a queue's `submit` or `job` to get one. `duplicate` says that `submit` has found an earlier job with its `dedup_id`. */
  constructor(client: Client, queue: JobQueueNames, readonly id: string, readonly duplicate = false) {
    this.#client = client;
    this.#queue = queue;
    this.#path = jobRoute(queue.name, id);
  }

  /** Like the other methods, it throws a JobUnknownError for an ID that the queue cannot know. */
  async status(): Promise<JobStatus> {
    return toStatus(await this.#known(this.#client.call<JobResult>("GET", this.#path)));
  }

  /** Waits until the job has ended in any way, and returns its status. Unlike `result`, it needs no right to read the results. */
  async wait(options: WaitOptions = {}): Promise<JobStatus> {
    validateOptions("wait", options, WAIT_OPTIONS);
    const { name } = this.#queue;
    return toStatus(await this.#known(this.#client[lookups].waitForJob(name, route(name), this.id, options)));
  }

  /**
   * Waits for the job's result, also through outages. It returns undefined if the handler has returned nothing. Otherwise it throws a
   * JobFailedError, JobCancelledError, JobUnknownError or WaitTimeoutError.
   * A large result is downloaded only if it is JSON, since `json()` cannot wait, unless the option `download` says otherwise.
   */
  async result(options: WaitOptions & Pick<LookupOptions, "download"> = {}): Promise<Message<R> | undefined> {
    validateOptions("result", options, { ...WAIT_OPTIONS, download: LOOKUP_OPTIONS.download });
    const { name, subscription, result_topic } = this.#queue;
    const found = await this.#known(this.#client.waitForResult<R>(name, subscription, this.id, { ...options, result_topic, download: false }));
    const { state, result, reason = "", attempts, detail } = found;
    if (state === "cancelled") throw jobCancelled(this.id);
    if (state === "dead_lettered") {
      throw toError({ code: "job_failed", message: `${this.#subject} has failed${reason && `: ${reason}`}`, details: { id: this.id, reason, attempts } });
    }
    if (options.download ?? /[/+]json\s*(;|$)/i.test(result?.content_type ?? "")) await abortable(Promise.resolve(result?.bytes()), options.signal);
    if (result || (state === "finished" && !detail)) return result;
    throw this.#unknown(detail ?? `its state is ${state}`);
  }

  /** Cancels the job, unless it has ended. A job that has not started never does, and the signal of a running handler aborts. */
  cancel(): Promise<CancelResult> {
    return this.#known(this.#client.call("POST", `${this.#path}/cancel`));
  }

  /**
   * Gives a failed job new attempts, under the same ID.
   * A lost response throws `outcome_unknown`: the job may have failed again by the time of a second request.
   */
  retry(): Promise<RetryResult> {
    return this.#known(change(this.#client[connection], "POST", `${this.#path}/retry`, undefined, { idempotent: false }));
  }

  get #subject(): string {
    return `job ${this.id} of queue ${this.#queue.name}`;
  }

  async #known<T>(request: Promise<T>): Promise<T> {
    try {
      return await request;
    } catch (cause) {
      throw namesNoJob(cause) ? Object.assign(this.#unknown(cause.message), { cause }) : cause;
    }
  }

  #unknown(why: string): SpillwayError {
    return toError({ code: "job_unknown", message: `the outcome of ${this.#subject} is unknown: ${why}`, details: { id: this.id } });
  }
}

/** A malformed ID counts too, because an application often takes IDs from a URL. */
function namesNoJob(error: unknown): error is SpillwayError {
  if (!(error instanceof SpillwayError)) return false;
  return ["message_not_found", "segment_not_found"].includes(error.code) || (error.code === "invalid_argument" && error.details.field === "id");
}

function toStatus({ state, phase, progress, attempts = 0, reason, key, key_base64, due_at, detail }: JobResult): JobStatus {
  const optional = { phase, progress, error: reason, key: key_base64 ? platform.fromBase64(key_base64) : key, due_at: due_at && new Date(due_at), detail };
  return { state, attempts, ...Object.fromEntries(Object.entries(optional).filter(([, value]) => value !== undefined)) };
}
