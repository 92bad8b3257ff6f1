// The calls of the HTTP API, with retries.
import { change, isFixed, remove } from "./changes.js";
import { type ClientOptions, Connection, withoutUserInfo } from "./connection.js";
import { callNamed, cancel, type DelayedMessage, replaceNamed, type ReplaceOptions, toDelayedMessage } from "./delayed.js";
import { TIMEOUT } from "./http.js";
import type { Json, Strings } from "./platform.js";
import { retry, retryBatch } from "./retry.js";
import type * as api from "./schemas.js";
import { NAME, type Rule, STRING, validate } from "./validate.js";

function pathPart(field: string, value: string): string {
  validate({ [field]: value }, { [field]: NAME });
  return encodeURIComponent(value);
}

export const route = (topic: string): string => `/v1/topics/${pathPart("topic", topic)}`;
export const subscriptionRoute = (topic: string, name: string): string => `${route(topic)}/subscriptions/${pathPart("subscription", name)}`;
const scheduleRoute = (topic: string, name: string): string => `${route(topic)}/schedules/${pathPart("schedule", name)}`;
const delayedRoute = (topic: string, id: string): string => `${route(topic)}/delayed/${pathPart("id", id)}`;
const redriveRoute = (topic: string, id: string): string => `${route(topic)}/redrive/${pathPart("id", id)}`;

function namedRoute(topic: string, name: string): string {
  validate({ name }, { name: STRING });
  return `${route(topic)}/named?name=${encodeURIComponent(name)}`;
}

export const CLIENT: Rule = ["a Client", (value) => value instanceof Client];
const ENDPOINT: Rule = ["a string or an array of strings", (value) => [value].flat().every((url) => typeof url === "string")];

/** Settings with any values, such as parsed JSON. The compiler still rejects a misspelled name in an object literal. */
type Untyped<Config> = { [Name in keyof Config]?: unknown };

/** A request body that is already JSON text. */
export class Encoded {
  [field: string]: unknown;
  constructor(readonly text: string) {}
}

const encode = (body?: Json): string | undefined => body && (body instanceof Encoded ? body.text : JSON.stringify(body));

/** Returns the seconds for which a request asks the server to wait, which its timeout must allow for. */
function pollWait(path: string, body?: Json): number {
  const wait = Number(body?.wait ?? new URLSearchParams(path.split("?")[1]).get("wait"));
  return wait > 0 ? wait : 0;
}

/** The key of a client's Connection. The package does not export it. */
export const connection = Symbol("connection");

/** Sends requests to a Spillway server, or to one of several servers of the same deployment. */
export class Client {
  /** The address, or the addresses separated by commas, without users and passwords. */
  readonly endpoint: string;
  readonly #connection: Connection;

  constructor(endpoint: string | readonly string[] = "http://127.0.0.1:8080", options: ClientOptions = {}) {
    validate({ endpoint }, { endpoint: ENDPOINT });
    // After 600 seconds, the server would not recognize a producer's retry.
    if (!((options.retry_for ?? 0) <= 600)) throw new RangeError("retry_for must be at most 600 seconds");
    // A path may contain commas, so only those before another URL separate addresses.
    const urls = typeof endpoint === "string" ? endpoint.split(/,(?=\s*https?:\/\/)/i) : endpoint;
    this.endpoint = urls.map(withoutUserInfo).join(",");
    this.#connection = new Connection(urls, options);
  }

  /** @internal A getter, so that logging a client does not show its token. */
  get [connection](): Connection {
    return this.#connection;
  }

  /** Estimates the server's time from its latest response, to about a second. */
  serverTime(): Date {
    return new Date(Date.now() + this.#connection.clockOffset);
  }

  /** Creates a topic. It succeeds if the topic exists with the same settings. */
  createTopic(topic: string, config?: api.TopicConfig): Promise<api.TopicStatus & Json>;
  /** Creates a topic from settings whose values only the server validates. */
  createTopic(topic: string, config?: Untyped<api.TopicConfig>): Promise<Json>;
  async createTopic(topic: string, config: Json = {}): Promise<Json> {
    return this.call("PUT", route(topic), config);
  }

  /** Returns a topic's settings and status. */
  async getTopic(topic: string): Promise<api.TopicStatus> {
    return this.call("GET", route(topic));
  }

  /** Changes the given settings of a topic. */
  async updateTopic(topic: string, changes: api.TopicPatch): Promise<api.TopicStatus> {
    // With `if_modified_at`, a retry would conflict with its own first attempt.
    return changes.if_modified_at ? change(this.#connection, "PATCH", route(topic), changes) : this.call("PATCH", route(topic), changes);
  }

  /** Deletes a topic and its messages. */
  async deleteTopic(topic: string): Promise<void> {
    await remove(this.#connection, route(topic));
  }

  listTopics(query: { prefix?: string } = {}): AsyncGenerator<api.TopicEntry, void> {
    return this.#list("/v1/topics", "topics", query);
  }

  /** Creates a subscription. It succeeds if the subscription exists with the same settings. */
  createSubscription(topic: string, subscription: string, config?: api.SubscriptionConfig): Promise<api.SubscriptionStatus & Json>;
  /** Creates a subscription from settings whose values only the server validates. */
  createSubscription(topic: string, subscription: string, config?: Untyped<api.SubscriptionConfig>): Promise<Json>;
  async createSubscription(topic: string, subscription: string, config: Json = {}): Promise<Json> {
    return this.call("PUT", subscriptionRoute(topic, subscription), config);
  }

  /** Returns a subscription's settings, and in `status` its backlog and problems. */
  async getSubscription(topic: string, subscription: string): Promise<api.SubscriptionStatus> {
    return this.call("GET", subscriptionRoute(topic, subscription));
  }

  /** Returns where a message stands in a subscription. A skipped or dead-lettered message is "finished" too. */
  async getMessageStatus(topic: string, subscription: string, id: string): Promise<api.MessageStatus> {
    return this.call("GET", `${subscriptionRoute(topic, subscription)}/messages/${pathPart("id", id)}`);
  }

  /** Changes the given settings of a subscription. */
  async updateSubscription(topic: string, subscription: string, changes: api.SubscriptionPatch): Promise<api.SubscriptionStatus> {
    return this.call("PATCH", subscriptionRoute(topic, subscription), changes);
  }

  async deleteSubscription(topic: string, subscription: string): Promise<void> {
    await remove(this.#connection, subscriptionRoute(topic, subscription));
  }

  listSubscriptions(topic: string): AsyncGenerator<api.SubscriptionEntry, void> {
    return this.#list(`${route(topic)}/subscriptions`, "subscriptions");
  }

  /**
   * Moves a subscription to a position, to replay or skip messages.
   * With "latest" or a future time, a lost response throws `outcome_unknown`: a retry could skip newer messages.
   */
  async seek(topic: string, subscription: string, to: api.Position): Promise<Json> {
    const path = `${subscriptionRoute(topic, subscription)}/seek`;
    return change(this.#connection, "POST", path, { to }, { idempotent: isFixed(this.#connection, to) });
  }

  /**
   * Schedules a message under a name, in place of the waiting message of that name if there is one.
   * The name becomes the message's `dedup_id`, but the message is never dropped as a duplicate.
   */
  async replaceNamed(topic: string, name: string, body: string | Uint8Array, options: ReplaceOptions = {}): Promise<api.ReplaceResult> {
    return callNamed(replaceNamed({ connection: this.#connection, topic }, namedRoute(topic, name), body, options));
  }

  /** Returns the waiting message of that name. Throws a NotFoundError, or a ConflictError if it has become due. */
  async getNamed<T = unknown>(topic: string, name: string): Promise<DelayedMessage<T>> {
    return toDelayedMessage(await callNamed(this.call("GET", namedRoute(topic, name))));
  }

  /**
   * Cancels the waiting message of that name, so that it is never delivered, and frees the name.
   * Returns false if there is none, or if it has become due. An error, such as a NotFoundError for a missing topic, means that
   * the message may still be waiting.
   */
  async cancelNamed(topic: string, name: string): Promise<boolean> {
    return callNamed(cancel(this.#connection, namedRoute(topic, name)));
  }

  /** Works like `getNamed`, with the `delayed_id` that sending the message returned. */
  async getDelayed<T = unknown>(topic: string, id: string): Promise<DelayedMessage<T>> {
    return toDelayedMessage(await this.call("GET", delayedRoute(topic, id)));
  }

  /** Works like `cancelNamed`, with the `delayed_id` that sending the message returned. */
  async cancelDelayed(topic: string, id: string): Promise<boolean> {
    return cancel(this.#connection, delayedRoute(topic, id));
  }

  /** Creates or replaces a subscription's trigger, which pushes its messages to a target. `forward` needs the ordering "key". */
  async setTrigger(topic: string, subscription: string, config: api.TriggerConfig): Promise<api.Trigger> {
    return this.call("PUT", `${subscriptionRoute(topic, subscription)}/trigger`, config);
  }

  async getTrigger(topic: string, subscription: string): Promise<api.Trigger> {
    return this.call("GET", `${subscriptionRoute(topic, subscription)}/trigger`);
  }

  async deleteTrigger(topic: string, subscription: string): Promise<void> {
    await remove(this.#connection, `${subscriptionRoute(topic, subscription)}/trigger`);
  }

  listTriggers(topic: string): AsyncGenerator<api.Trigger, void> {
    return this.#list(`${route(topic)}/triggers`, "triggers");
  }

  /** Creates or replaces a schedule, which appends a message at recurring times. */
  async setSchedule(topic: string, schedule: string, config: api.ScheduleConfig): Promise<api.Schedule> {
    return this.call("PUT", scheduleRoute(topic, schedule), config);
  }

  async getSchedule(topic: string, schedule: string): Promise<api.Schedule> {
    return this.call("GET", scheduleRoute(topic, schedule));
  }

  async deleteSchedule(topic: string, schedule: string): Promise<void> {
    await remove(this.#connection, scheduleRoute(topic, schedule));
  }

  listSchedules(topic: string): AsyncGenerator<api.Schedule, void> {
    return this.#list(`${route(topic)}/schedules`, "schedules");
  }

  /**
   * Starts to send the messages of a dead-letter topic back to where they failed, or to the topic `to`. A lost response throws
   * `outcome_unknown`: if the redrive has finished, a retry would start another one, which also takes newer dead letters.
   */
  async startRedrive(topic: string, request: api.RedriveRequest = {}): Promise<api.Redrive> {
    return change(this.#connection, "POST", `${route(topic)}/redrive`, request, { idempotent: false });
  }

  async getRedrive(topic: string, id: string): Promise<api.Redrive> {
    return this.call("GET", redriveRoute(topic, id));
  }

  /** Cancels a redrive. Messages that it has moved stay moved. */
  async cancelRedrive(topic: string, id: string): Promise<api.Redrive> {
    return this.call("DELETE", redriveRoute(topic, id));
  }

  listRedrives(topic: string): AsyncGenerator<api.Redrive, void> {
    return this.#list(`${route(topic)}/redrive`, "redrives");
  }

  /** Yields all subscriptions with their counts and problems, worst first. The rows come from the server's cache. */
  overview(
    query: { search?: string; topic?: string; filter?: "problems" | "errors"; sort?: string } = {},
  ): AsyncGenerator<api.OverviewRow, void> {
    return this.#list("/v1/overview", "rows", query);
  }

  /**
   * Sends a request, which must be safe to repeat, and returns the decoded response.
   * The request is retried while it, or any entry of its `results`, fails with a retryable error, until `signal` aborts.
   */
  async call<T = Json>(method: string, path: string, body?: Json, signal?: AbortSignal): Promise<T> {
    const text = encode(body);
    const wait = pollWait(path, body);
    const attempt = async (timeout: number): Promise<Json> => {
      const { json } = await this.#connection.send(method, path, text, { signal, timeout: Math.min(timeout + wait, TIMEOUT) });
      return json;
    };
    return (await retryBatch(this.#connection.retryFor, attempt, signal)) as T;
  }

  /** Sends a request without retries, and returns the decoded response. */
  async callOnce<T = Json>(method: string, path: string, json?: Json, signal?: AbortSignal): Promise<T> {
    const reply = await this.#connection.send<T>(method, path, encode(json), { signal });
    return reply.json;
  }

  /** Calls `attempt`, and retries its retryable errors with backoff for up to `retry_for` seconds, or until `signal` aborts. */
  async retry<T>(attempt: () => Promise<T>, signal?: AbortSignal): Promise<T> {
    return retry(this.#connection.retryFor, () => attempt(), signal);
  }

  /** Yields the entries of all pages of a listing. */
  async *#list<T>(path: string, field: string, query: Partial<Strings> = {}): AsyncGenerator<T, void> {
    let cursor: string | undefined;
    do {
      const parameters = Object.entries({ ...query, cursor }).filter(([, value]) => value) as [string, string][];
      const page = await this.call("GET", parameters.length > 0 ? `${path}?${new URLSearchParams(parameters)}` : path);
      yield* page[field] as T[];
      cursor = page.next_cursor as string | undefined;
    } while (cursor);
  }
}
