// The requests that a consumer sends to its subscription.
import type { ClaimKeeper } from "./claim-keeper.js";
import { type Client, connection, route, subscriptionRoute, uploader } from "./client.js";
import type { Connection, Reply, RequestOptions } from "./connection.js";
import { asConsumerError, isRetryable, isWaitRefused, type Results, unexpectedResponse } from "./errors.js";
import { SETTINGS_MEDIA_TYPE } from "./http.js";
import type { Entry } from "./messages.js";
import { type Json, platform, sleep } from "./platform.js";
import { type EncodedResult, encodeResult, type EncodeOptions, type Result } from "./result.js";
import { retry } from "./retry.js";
import type { SubscriptionSettings, SubscriptionStatus } from "./schemas.js";
import type { Origin } from "./stored-body.js";

const END_POLL_ATTEMPTS = 5;
const END_POLL_DELAY = 0.05;

export type ClaimedEntry = Entry & { attempt: number; receipt: string; claim_expires_at: string; last_attempt?: boolean; run_alone?: boolean };
/** Only the response to an extension says that a job is `cancelled`. */
export type UpdateResponse = Results<{ cancelled?: boolean }>;
export type ClaimResponse = { messages: ClaimedEntry[]; end?: boolean; more?: boolean; acked?: Results["results"] };

/** Sends a consumer's requests, validates the responses, and records failures for the consumer's health. */
export class Subscription {
  /** Whether the latest request has failed. */
  isFailing = false;
  lastError?: unknown;
  readonly connection: Connection;
  readonly #topicPath: string;
  readonly #path: string;

  constructor(readonly client: Client, readonly topic: string, readonly name: string, readonly warn: (error: unknown) => void) {
    this.connection = client[connection];
    this.#topicPath = route(topic);
    this.#path = subscriptionRoute(topic, name);
  }

  /** Returns what a claimed message needs to renew the URL of its body. */
  originOf({ receipt }: ClaimedEntry): Origin {
    return { connection: this.connection, topicPath: this.#topicPath, claim: { subscriptionPath: this.#path, receipt } };
  }

  /** Identifies a message among those of all subscriptions. */
  nameOf({ id }: ClaimedEntry): string {
    return `${this.#path}/${id}`;
  }

  /** Encodes the result of a claimed message, and uploads it if it is large. */
  encodeResult({ receipt }: ClaimedEntry, result: Result, options: EncodeOptions): Promise<EncodedResult> {
    return encodeResult(result, { uploader: this.client[uploader], subscriptionPath: this.#path, receipt }, options);
  }

  /** Starts a keeper, unless the application has its own `fetch`, which another thread could only bypass. */
  startKeeper(visibilityTimeout: number, limit = Infinity): ClaimKeeper | undefined {
    const { ca, fetch } = this.connection.transport;
    if (fetch) return undefined;
    return platform.keepClaims?.({ path: `${this.#path}/extend`, visibilityTimeout, limit, routes: () => this.connection.routes(), ca, warn: this.warn });
  }

  /** Reads the settings at the start. Unlike later requests, it fails for a wrong address or wrong credentials. */
  readSettings(signal: AbortSignal): Promise<SubscriptionSettings> {
    this.isFailing = false;
    const attempt = async (timeout: number): Promise<SubscriptionSettings> => {
      try {
        const options = { signal, timeout, headers: { accept: SETTINGS_MEDIA_TYPE } };
        const { json } = await this.connection.send<Partial<SubscriptionStatus>>("GET", this.#path, undefined, options);
        if (!json.config?.visibility_timeout) throw unexpectedResponse(`GET ${this.#path}`);
        this.isFailing = false;
        return json.config;
      } catch (error) {
        if (isRetryable(error) && !this.isFailing) this.warn(error); // otherwise a wrong address looks like an idle consumer
        if (!signal.aborted) this.#recordFailure(error);
        throw error;
      }
    };
    return retry(this.connection.retryFor, attempt, signal);
  }

  /** Makes one attempt of a claim request. */
  claim(body: Json, options: RequestOptions): Promise<Reply<ClaimResponse>> {
    const isValid = ({ messages }: ClaimResponse): boolean => Array.isArray(messages) && messages.every((entry) => entry?.receipt);
    return this.#post("claims", body, options, isValid);
  }

  /** Makes one attempt to acknowledge, release or extend claims. */
  async update(action: "ack" | "release" | "extend", receipts: string[], fields: Json, options: RequestOptions): Promise<UpdateResponse> {
    const isValid = ({ results }: UpdateResponse): boolean => Array.isArray(results) && results.length === receipts.length;
    const { json } = await this.#post(action, { receipts, ...fields }, options, isValid);
    return json;
  }

  /** Asks the server to respond to a long poll now. The request is repeated, because it can overtake the poll. */
  async endPoll(id: string, signal: AbortSignal): Promise<void> {
    const options = { signal, canFailOver: false, endsPoll: id };
    try {
      for (let i = 0; i < END_POLL_ATTEMPTS; i++) {
        const { json } = await this.connection.send("DELETE", `${this.#path}/polls/${id}`, undefined, options);
        if (json.ended !== false) return;
        await sleep(END_POLL_DELAY * 2 ** i, signal);
      }
    } catch {
      // A deployment on Lambda lacks the operation. The poll then ends when its wait has passed.
    }
  }

  async #post<T>(action: string, body: Json, options: RequestOptions, isValid: (json: T) => boolean): Promise<Reply<T>> {
    const path = `${this.#path}/${action}`;
    try {
      const reply = await this.connection.send<T>("POST", path, JSON.stringify(body), options);
      if (!isValid(reply.json)) throw unexpectedResponse(`POST ${path}`);
      this.isFailing = false;
      return reply;
    } catch (cause) {
      options.signal?.throwIfAborted();
      const error = asConsumerError(cause);
      if (isWaitRefused(error)) this.isFailing = false;
      // A rejected release, such as a dead letter without a dead-letter topic, concerns only its message.
      else if (error.retryable || action !== "release") this.#recordFailure(error);
      throw error;
    }
  }

  #recordFailure(error: unknown): void {
    this.isFailing = true;
    this.lastError = error;
  }
}
