// Received messages.
import type { Connection } from "./connection.js";
import { type Failure, toError } from "./errors.js";
import { download, type Reference } from "./objects.js";
import { type Bytes, platform, type Strings } from "./platform.js";

/** A received message. `T` is the type of its JSON body. */
export interface Message<T = unknown> {
  id: string;
  /** Where a consumer has claimed the message. A message from `read` has neither field. */
  topic?: string;
  subscription?: string;
  key: Bytes;
  /** With `download: false`, reading it throws if the body came by reference. */
  body: Bytes;
  headers: Strings;
  dedup_id?: string;
  attempt: number;
  created_at: Date;
  /** The length of the body, whether or not it has been downloaded. */
  readonly size: number;
  /** Aborts when the consumer's `timeout` or `drain_timeout` passes, or the claim is lost. */
  readonly signal: AbortSignal;
  /** Parses the body as JSON. It does not validate the value against `T`. */
  json(): T;
  /** Returns the body, and downloads it if necessary. */
  bytes(): Promise<Bytes>;
  /** Returns the body as a stream. With `download: false`, a body of any size is read in constant memory. */
  stream(): ReadableStream<Uint8Array>;
}

type Texts = Partial<Record<"key" | "key_base64" | "body" | "body_base64" | "dedup_id", string>>;
type Optional = Texts & { headers?: Strings; attempt?: number; reference?: Reference; error?: Failure };
export type Entry = Optional & { id: string; created_at: string; expires_at?: string };

/** Cancels one attempt. It creates its AbortSignal only on demand, because that costs more than handling a small message. */
export class Cancellation {
  reason?: Error;
  /** The `performance.now()` of the cancellation. */
  cancelledAt = Infinity;
  #controller?: AbortController;

  get signal(): AbortSignal {
    this.#controller ??= new AbortController();
    if (this.reason) this.#controller.abort(this.reason);
    return this.#controller.signal;
  }

  cancel(reason: Error): void {
    if (this.reason) return;
    this.reason = reason;
    this.cancelledAt = performance.now();
    this.#controller?.abort(this.reason);
  }
}

// It is created on demand, so that the package also loads in jsdom, which lacks TextDecoder.
let decoder: InstanceType<typeof TextDecoder> | undefined;
const toBytes = (text = "", base64?: string): Bytes => (base64 ? platform.fromBase64(base64) : platform.fromText(text));

// A message is a plain object whose enumerable properties are all data, so that it can be logged or posted to a thread.
const CONTEXT = Symbol("context");
type Internal = Message & { [CONTEXT]: { connection: Connection; cancellation: Cancellation; reference?: Reference } };

const MEMBERS = Object.entries<PropertyDescriptor & ThisType<Internal>>({
  size: {
    get() {
      return this[CONTEXT].reference?.length ?? this.body.length;
    },
  },
  signal: {
    get() {
      return this[CONTEXT].cancellation.signal;
    },
  },
  json: { value: json },
  bytes: { value: bytes },
  stream: { value: stream },
});

const NOT_DOWNLOADED: PropertyDescriptor & ThisType<Internal> = {
  enumerable: false,
  get() {
    throw new TypeError("the body has not been downloaded: use message.stream() or await message.bytes()");
  },
  set(value: Bytes) {
    this[CONTEXT].reference = undefined;
    Object.defineProperty(this, "body", { value, enumerable: true, writable: true });
  },
};

function json(this: Internal): unknown {
  decoder ??= new TextDecoder();
  return JSON.parse(decoder.decode(this.body));
}

async function bytes(this: Internal): Promise<Bytes> {
  const { connection, reference } = this[CONTEXT];
  if (!reference) return this.body;
  const body = platform.allocate(reference.length);
  let length = 0;
  for await (const chunk of download(connection, reference, this.signal)) {
    body.set(chunk, length);
    length += chunk.length;
  }
  return (this.body = body);
}

function stream(this: Internal): ReadableStream<Uint8Array> {
  const { connection, reference } = this[CONTEXT];
  const chunks = reference ? download(connection, reference, this.signal) : [this.body].values();
  const pull = async (controller: ReadableStreamDefaultController<Uint8Array>): Promise<void> => {
    const next = await chunks.next();
    if (next.done) controller.close();
    else controller.enqueue(next.value);
  };
  return new ReadableStream({ pull, cancel: async () => void (await chunks.return?.()) }, { highWaterMark: 0 });
}

/** Returns the message of an entry, without downloading a body that comes by reference. */
export function toMessage<T>(connection: Connection, entry: Entry, cancellation = new Cancellation()): Message<T> {
  const { id, headers = {}, dedup_id, attempt = 0, error } = entry;
  if (error) throw toError(error);
  const reference = entry.reference?.length ? entry.reference : undefined;
  if (reference && reference.format !== "payload") {
    throw toError({ code: "unsupported", message: "the body is in a large compressed batch" });
  }
  const [key, body] = [toBytes(entry.key, entry.key_base64), toBytes(entry.body, entry.body_base64)];
  const message = { id, key, body, headers, dedup_id, attempt, created_at: new Date(entry.created_at) } as Message<T>;
  Object.defineProperty(message, CONTEXT, { value: { connection, cancellation, reference } });
  for (const [name, member] of MEMBERS) Object.defineProperty(message, name, member); // faster than defineProperties
  if (reference) Object.defineProperty(message, "body", NOT_DOWNLOADED);
  return message;
}
