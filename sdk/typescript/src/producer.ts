// An idempotent producer that batches messages.
import { type Client, CLIENT, connection, Encoded, route } from "./client.js";
import { describeError, type Results, toError, TooLargeError, unexpectedResponse } from "./errors.js";
import { FlushTracker } from "./flush.js";
import { type Body, readSource, type Source, toSource, upload } from "./objects.js";
import { ObservedPromise } from "./observed-promise.js";
import { mergeHeaders, MESSAGE_OPTIONS, randomId, reportWarnings, type Sent, toBase64, validateOptions } from "./outgoing.js";
import { platform, sleep, type Strings, toBlob } from "./platform.js";
import { type SendSpan, traceSend } from "./tracing.js";
import { NAME, NUMBER, optional, STRING, validate } from "./validate.js";

const BATCH_MESSAGES = 10_000;
const BATCH_BYTES = 4 << 20; // a batch must fit into one Lambda request
const INLINE_BYTES = 1 << 20;

export type SendOptions = {
  key?: string | Uint8Array;
  headers?: Strings;
  delay?: number;
  /** When the message is due, instead of `delay`. A past time means now. */
  deliver_at?: Date;
  ttl?: number;
  dedup_id?: string;
  /** The number of bytes in a stream. Other bodies do not need it. */
  size?: number;
};

type Pending = {
  /** The members of the message's JSON object, apart from its body. Unless it is empty, it ends with a comma. */
  fields: string;
  /** The body is either encoded already, or still in its source. */
  base64?: string;
  source?: Source;
  /** An upper bound of the message's size in a request. */
  size: number;
  queuedAt: number;
  span?: SendSpan;
  result: ObservedPromise<Sent>;
  resolve: (sent: Sent) => void;
  reject: (error: unknown) => void;
};

const SEND_OPTIONS = { ...MESSAGE_OPTIONS, dedup_id: optional(STRING), size: optional(NUMBER) };

const base64Length = (size: number): number => 4 * Math.ceil(size / 3);

/** Measures fields as API Gateway passes them to Lambda: JSON-encoded a second time. */
const encodedLength = (fields: string): number => (fields ? platform.fromText(JSON.stringify(fields)).length : 0);

/**
 * Sends messages in batches, one batch at a time, so that each key stays in order and retries add no duplicates.
 * An idle producer sends at once, and the messages that are queued meanwhile form the next batch.
 * `T` is the type of the values that `sendJson` takes.
 */
export class Producer<T = unknown> {
  readonly #id = randomId();
  readonly #queue: Pending[] = [];
  #sequence = 0;
  #batchBytes = BATCH_BYTES; // lowered when a request turns out to be too large
  #sending = false;
  readonly #tracker = new FlushTracker();

  /** `linger` is how many seconds a batch waits for more messages. By default the server decides. */
  constructor(readonly client: Client, readonly topic: string, readonly options: { linger?: number } = {}) {
    validate({ client, topic, linger: options.linger }, { client: CLIENT, topic: NAME, linger: optional(NUMBER) });
    client[connection].warnOfUnknownOptions("Producer", options, ["linger"]);
  }

  /** Queues a message, or throws a TypeError if it is malformed. Awaiting the result is optional, because `flush` also reports failures. */
  send(body: Body, sendOptions: SendOptions = {}): Promise<Sent> {
    const { key, size, ...options } = sendOptions;
    let source: Source | undefined = toSource(body, size);
    validateOptions("send", sendOptions, SEND_OPTIONS);
    const entry: SendOptions & { key_base64?: string } = options;
    if (key) entry.key_base64 = toBase64(key);
    const span = traceSend({ connection: this.client[connection], topic: this.topic }, options.headers ?? {});
    if (span) entry.headers = mergeHeaders(span.headers, options.headers);
    const members = JSON.stringify(entry).slice(1, -1);
    const fields = members && `${members},`;
    const entrySize = encodedLength(fields) + base64Length(source.size) + 24;
    let base64: string | undefined;
    // Bytes are encoded or copied now, so that the caller may reuse them.
    if (source.data instanceof Uint8Array && source.size <= INLINE_BYTES) {
      base64 = platform.toBase64(source.data);
      source = undefined;
    } else if (source.data instanceof Uint8Array && typeof body !== "string") {
      source.data = source.data.slice();
    }
    let resolve!: Pending["resolve"];
    let reject!: Pending["reject"];
    const result = new ObservedPromise<Sent>((onSent, onError) => {
      resolve = onSent;
      reject = onError;
    });
    this.#queue.push({ fields, base64, source, size: entrySize, queuedAt: performance.now(), span, result, resolve, reject });
    this.#tracker.recordQueued();
    if (!this.#sending) void this.#sendQueue();
    return result;
  }

  /** Queues a message whose body is `value` as JSON. */
  sendJson(value: T, options?: SendOptions): Promise<Sent> {
    const text: string | undefined = JSON.stringify(value);
    if (text === undefined) throw new TypeError(`JSON cannot represent a value of the type ${typeof value}`);
    return this.send(text, options);
  }

  /**
   * Waits for the messages that were queued before the call, and throws if one of them fails meanwhile. It also throws an earlier
   * failure that has not been reported yet, either by a flush or through the result of `send`.
   */
  flush(): Promise<void> {
    return this.#tracker.flush();
  }

  async #sendQueue(): Promise<void> {
    this.#sending = true;
    const removeExitListener = platform.onExit?.(() => this.#warnOfExit());
    await Promise.resolve(); // the caller's synchronous code may queue more messages
    while (this.#queue[0]) {
      const linger = this.options.linger ?? this.client[connection].linger;
      const wait = linger - (performance.now() - this.#queue[0].queuedAt) / 1000;
      if (wait > 0 && this.#batchLength() === this.#queue.length) await sleep(wait);
      const batch = this.#queue.splice(0, this.#batchLength());
      try {
        await this.#sendBatch(batch);
      } catch (error) {
        for (const message of batch) this.#reject(message, error);
        this.#logFailure(batch.length, error);
      }
    }
    removeExitListener?.();
    this.#sending = false;
  }

  /** Returns how many queued messages fit into the next request. A body that is not in its entry goes alone. */
  #batchLength(): number {
    let bytes = 0;
    const first = this.#queue.findIndex(({ size, source }, i) => i === BATCH_MESSAGES || source || (bytes += size) > this.#batchBytes);
    return first < 0 ? this.#queue.length : Math.max(first, 1);
  }

  async #sendBatch(batch: Pending[]): Promise<void> {
    const first = batch[0]!;
    if (first.size > this.#batchBytes || (first.source?.size ?? 0) > INLINE_BYTES) return this.#sendByReference(first);
    if (first.source) {
      const blob = await toBlob(readSource(first.source));
      first.base64 = platform.toBase64(new Uint8Array(await blob.arrayBuffer()));
      first.source = undefined;
    }
    const { failovers } = this.client[connection];
    try {
      await this.#produce("messages", batch, batch.map(({ fields, base64 }) => `{${fields}"body_base64":"${base64}"}`));
    } catch (error) {
      if (!(error instanceof TooLargeError)) throw error;
      // A proxy has a lower limit than expected. A single message now exceeds ours too, and so goes by reference.
      this.#batchBytes = Math.floor(batch.reduce((sum, { size }) => sum + size, 0) / 2);
      // The previous address may have stored the batch, and the server would not recognize its parts as retries.
      if (failovers !== this.client[connection].failovers) throw error;
      this.#queue.unshift(...batch);
    }
  }

  async #sendByReference(message: Pending): Promise<void> {
    const { fields, base64 = "", source = toSource(platform.fromBase64(base64)) } = message;
    const object = await upload(this.client[connection], route(this.topic), source);
    await this.#produce("references", [message], [`{${fields}"object":${JSON.stringify(object)},"format":"payload"}`]);
  }

  async #produce(kind: "messages" | "references", batch: Pending[], entries: string[]): Promise<void> {
    // Base64 needs no escaping, so joining text saves JSON.stringify's pass over every body.
    const request = new Encoded(`{"${kind}":[${entries.join(",")}],"producer":{"id":"${this.#id}","sequence":${++this.#sequence}}}`);
    const { results } = await this.client.call<Results<Sent>>("POST", `${route(this.topic)}/${kind}`, request);
    const isValid = Array.isArray(results) && results.length === batch.length && results.every(Boolean);
    if (!isValid) throw unexpectedResponse(`POST ${route(this.topic)}/${kind}`);
    reportWarnings(this.client[connection], this.topic, results.flatMap((result) => result.warnings ?? []));
    const errors: unknown[] = [];
    for (const [i, message] of batch.entries()) {
      const result = results[i]!;
      if (result.error) {
        const error = toError(result.error);
        errors.push(error);
        this.#reject(message, error);
      } else {
        this.#resolve(message, result);
      }
    }
    if (errors.length > 0) this.#logFailure(errors.length, errors[0]);
  }

  #resolve(message: Pending, sent: Sent): void {
    message.span?.end?.(sent.id ?? sent.delayed_id);
    message.resolve(sent);
    this.#tracker.recordFinished();
  }

  #reject({ span, result, reject }: Pending, error: unknown): void {
    span?.end?.(undefined, error);
    void result.catchUnobserved(() => {}); // awaiting the result is optional, so this is no unhandled rejection
    reject(error);
    this.#tracker.recordFinished({ error, result });
  }

  /** Failures are also logged, because the caller may await neither the messages nor `flush`. */
  #logFailure(count: number, error: unknown): void {
    this.client[connection].warn(`topic ${this.topic}: failed to send ${count} message(s): ${describeError(error)}`);
  }

  #warnOfExit(): void {
    const { unsent } = this.#tracker;
    if (unsent === 0) return;
    this.client[connection].warn(`topic ${this.topic}: the process is exiting with ${unsent} unsent message(s); await flush() first`);
  }
}
