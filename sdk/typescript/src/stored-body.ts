// Where the body of a received message is stored, and the renewal of its URL.
import type { Connection } from "./connection.js";
import { type Failure, type Results, toError, unexpectedResponse } from "./errors.js";
import { abortable, platform, type Strings } from "./platform.js";
import { retry } from "./retry.js";
import { secondsLeft } from "./transfer.js";

/** A URL for a tool is renewed if it has fewer seconds left. */
const MIN_URL_SECONDS = 300;

export type Reference = {
  url: string;
  headers?: Strings;
  offset: number;
  length: number;
  format: string;
  checksum?: string;
  expires_at?: string;
};

/** The members of a message in a response that hold or locate its body. */
type BodyFields = { body?: string; body_base64?: string; reference?: Reference; error?: Failure };

/** Where a message has come from. */
export type Origin = {
  connection: Connection;
  topicPath: string;
  /** A claimed message has a handler, unless `readJob` has returned it. */
  claim?: { subscriptionPath: string; receipt: string };
  hasNoHandler?: boolean;
  /** The lookup that has found a result. Unlike a read by ID, it returns a reference for every body that is an object of its own. */
  lookupPath?: string;
};

/** A range of an object, or the bytes themselves if the server has returned them in place of a reference. */
export type Location = Reference | Uint8Array;

export function validateFormat({ format }: Reference): void {
  if (format !== "payload") throw toError({ code: "unsupported", message: "the body is in a large compressed batch" });
}

export class StoredBody {
  readonly connection: Connection;
  readonly #origin: Origin;
  /** The checksum of the first reference. It stays valid if the body moves to another object. */
  readonly checksum?: string;
  #location?: Location;
  #renewal?: Promise<Location>;

  /** A message that was delivered inline has no `reference`. */
  constructor(origin: Origin, readonly id: string, readonly size: number, reference?: Reference) {
    this.connection = origin.connection;
    this.#origin = origin;
    this.checksum = reference?.checksum;
    this.#location = reference;
  }

  /** Returns the location. It makes one attempt to renew it first if its URL is `rejected`, or has at most `minSeconds` left. */
  async locate(timeout: number, signal?: AbortSignal, rejected?: Location, minSeconds = 0): Promise<Location> {
    const known = this.#location;
    if (known instanceof Uint8Array || (known && known !== rejected && secondsLeft(this.connection, known) > minSeconds)) return known;
    // Parallel ranges share one request, so the cancellation of one of them must not end it.
    this.#renewal ??= this.#renew(timeout).finally(() => (this.#renewal = undefined));
    return abortable(this.#renewal, signal);
  }

  /** Returns a URL at which a GET without headers returns exactly the body. */
  async url(signal: AbortSignal): Promise<string> {
    const location = await retry(this.connection.retryFor, (timeout) => this.locate(timeout, signal, undefined, MIN_URL_SECONDS), signal);
    if (location instanceof Uint8Array) throw noUrl("the server returns it only inline");
    if (location.format !== "payload" || location.offset > 0) throw noUrl("it is only a part of an object");
    if (Object.keys(location.headers ?? {}).length > 0) throw noUrl("the store's URLs need request headers");
    return this.connection.objectTarget(location.url).url;
  }

  async #renew(timeout: number): Promise<Location> {
    const location = await (this.#origin.claim ? this.#renewByReceipt(this.#origin.claim, timeout) : this.#renewById(timeout));
    const isWhole = location instanceof Uint8Array || location.format === "payload";
    if (isWhole && location.length !== this.size) throw toError({ code: "corrupt", message: `the body of message ${this.id} has changed its size` });
    return (this.#location = location);
  }

  async #renewByReceipt({ subscriptionPath, receipt }: NonNullable<Origin["claim"]>, timeout: number): Promise<Location> {
    const path = `${subscriptionPath}/extend`;
    const request = JSON.stringify({ receipts: [receipt], references: true });
    const { json } = await this.connection.send<Results<{ reference?: Reference }>>("POST", path, request, { timeout });
    const result = json.results?.[0];
    if (!result) throw unexpectedResponse(`POST ${path}`);
    if (result.error) throw toError(result.error);
    if (!result.reference) throw noUrl("it is kept in the metadata store");
    return result.reference;
  }

  async #renewById(timeout: number): Promise<Location> {
    const { topicPath, lookupPath } = this.#origin;
    const get = async <T>(path: string): Promise<T> => (await this.connection.send<T>("GET", path, undefined, { timeout })).json;
    const found = lookupPath ? (await get<{ result?: BodyFields & { id: string } }>(lookupPath)).result : undefined;
    // The message may outlast its lookup time, and a replayed job has another result.
    const json = found?.id === this.id ? found : await get<BodyFields>(`${topicPath}/messages/${encodeURIComponent(this.id)}`);
    if (json.error) throw toError(json.error);
    return json.reference ?? (json.body_base64 ? platform.fromBase64(json.body_base64) : platform.fromText(json.body ?? ""));
  }
}

export function noUrl(reason: string): Error {
  return toError({ code: "unsupported", message: `the body has no URL for tools, because ${reason}; use message.file() or message.stream()` });
}
