// An idempotent producer that batches messages.
import { setTimeout as sleep } from "node:timers/promises";
import { route, sendRequest, SpillwayError } from "./client.js";
import type { Client, Failure, Json, Results, Strings } from "./client.js";

const BATCH_MESSAGES = 10_000;
const BATCH_BYTES = 4 << 20; // a batch must fit into one Lambda request
const INLINE_BYTES = 1 << 20;

type Bytes = string | Uint8Array;
export type SendOptions = { key?: Bytes; headers?: Strings; delay?: number; ttl?: number; dedup_id?: string };
export type Sent = { id?: string; delayed_id?: string; duplicate?: boolean; warnings?: string[] };
type Batch = { entries: Json[]; size: number; response: Promise<Results<Sent>> };
type Uploads = { uploads: [{ object: string; url: string; method: string; headers?: Strings; error?: Failure }] };

/** Sends messages in batches, one batch at a time, so that each key stays in order and retries add no duplicates. */
export class Producer {
  readonly #id = crypto.randomUUID();
  #sequence = 0;
  #open?: Batch; // the batch that accepts messages until it is sent
  #last: Promise<unknown> = Promise.resolve(); // resolves when the newest message has succeeded or failed
  #failure?: unknown;

  constructor(readonly client: Client, readonly topic: string, readonly options: { linger?: number } = {}) {}

  /** Queues a message. Awaiting the result is optional, because `flush` also reports failures. */
  send(body: Bytes, { key, ...options }: SendOptions = {}): Promise<Sent> {
    const bytes = Buffer.from(body);
    const upload = bytes.length > INLINE_BYTES ? bytes : undefined;
    const entry: Json = { ...options, headers: options.headers && { ...options.headers } };
    if (key) entry.key_base64 = Buffer.from(key).toString("base64");
    if (!upload) entry.body_base64 = bytes.toString("base64");
    // A message that needs an upload counts as a full batch. Others are measured as API Gateway passes them to
    // Lambda: JSON-encoded a second time.
    const size = upload ? BATCH_BYTES : Buffer.byteLength(JSON.stringify(JSON.stringify(entry)));
    if (!this.#open || this.#open.entries.length === BATCH_MESSAGES || this.#open.size + size > BATCH_BYTES) {
      const entries: Json[] = [];
      const ready = Promise.all([this.#last, sleep(1000 * (this.options.linger ?? 0.005))]);
      this.#open = { entries, size: 0, response: ready.then(() => this.#sendBatch(entries, upload)) };
    }
    this.#open.size += size;
    const index = this.#open.entries.push(entry) - 1;
    const sent = this.#open.response.then(({ results }) => {
      const { error, ...result } = results[index]!;
      if (error) throw new SpillwayError(error);
      return result;
    });
    this.#last = sent.catch((error: unknown) => (this.#failure ??= error));
    return sent;
  }

  /** Waits for all messages, and throws the first failure since the last flush. */
  async flush(): Promise<void> {
    await this.#last;
    const failure = this.#failure;
    this.#failure = undefined;
    if (failure) throw failure;
  }

  async #sendBatch(messages: Json[], upload?: Buffer): Promise<Results<Sent>> {
    if (this.#open?.entries === messages) this.#open = undefined;
    const producer = { id: this.#id, sequence: ++this.#sequence };
    if (!upload) return this.client.call("POST", `${route(this.topic)}/messages`, { messages, producer });
    const references = [{ ...messages[0], ...(await this.client.retry(() => this.#upload(upload))) }];
    return this.client.call("POST", `${route(this.topic)}/references`, { references, producer });
  }

  async #upload(body: Buffer): Promise<Json> {
    const objects = [{ size: body.length }];
    const { uploads } = await this.client.callOnce<Uploads>("POST", `${route(this.topic)}/uploads`, { objects });
    const [{ object, url, method, headers, error }] = uploads;
    if (error) throw new SpillwayError(error);
    await sendRequest(url, { method, headers, body }, body.length);
    return { object, format: "payload" };
  }
}
