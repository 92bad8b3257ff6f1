// What differs between runtimes. The defaults use only web APIs; node-platform.ts replaces them.
import { md5 } from "@noble/hashes/legacy.js"; // version 2 is faster, but only an ES module, which Jest cannot load
import type { ClaimKeeper, KeeperOptions } from "./claim-keeper.js";
import { crc32c } from "./crc32c.js";
import { canPutWithProgress, putWithProgress } from "./xhr.js";

/** A Buffer in Node.js, and a Uint8Array elsewhere. */
export type Bytes = typeof globalThis extends { Buffer: { isBuffer(value: unknown): value is infer B } } ? B : Uint8Array;
export type Strings = Record<string, string>;
export type Json = Record<string, unknown>;
export type Chunks = ReadableStream<Uint8Array> | AsyncIterable<Uint8Array>;
/** Certificate authorities in PEM format. */
export type Authorities = string | Uint8Array;
export type Fetch = (url: string, init: RequestInit) => Promise<Response>;

/** What the SDK reads of the response to an API request. */
export type ApiResponse = Pick<Response, "ok" | "status" | "type" | "text"> & { headers: Pick<Headers, "get"> };

/** If there is a `body`, it replaces that of the response, which `fetch` may have decompressed. */
export type Downloaded = { response: ApiResponse & Pick<Response, "body">; body?: AsyncIterable<Uint8Array> };

export interface HttpRequest {
  method?: string;
  headers?: Strings;
  body?: string | ReadableStream<Uint8Array>;
  /** `fetch` requires this with a stream. */
  duplex?: "half";
  redirect?: "manual" | "follow";
  signal?: AbortSignal;
  ca?: Authorities;
  /** Replaces the global `fetch`. */
  fetch?: Fetch;
}

/** The body of an upload. */
export interface PutBody {
  size: number;
  /** The same bytes as `read` yields, if they exist in a form that `fetch` takes. */
  whole?: Uint8Array | Blob;
  /** A chunk is valid only until the next is requested. */
  read(): AsyncIterable<Uint8Array>;
  /** Reports how many bytes have been sent so far. */
  onSent(bytes: number): void;
  /** Reports that sending begins, and that `onSent` will not be called. */
  onSendingUnobserved(): void;
}

/** Lets a download pass on its bytes in `buffer`, where they may wait for more for `seconds`. A chunk is then valid only until the next is requested. */
export type Gathering = { buffer: Uint8Array; seconds: number };

/** Stores a chunk at a position within a body. The caller may then reuse the chunk. */
export type Sink = (chunk: Uint8Array, position: number) => void | Promise<void>;
/** Writes a whole body to a sink. */
export type Fill = (sink: Sink) => Promise<void>;
/** `read` throws if the file has changed. Each of its chunks is valid only until the next is requested. */
export type OpenedFile = { size: number; read(start: number, end: number): AsyncIterable<Uint8Array> };
export type TemporaryFile = { path: string; remove(): Promise<void> };

export interface Files {
  open(path: string): Promise<OpenedFile>;
  /** Writes a file that gets its name only once it is complete. */
  save(path: string, fill: Fill): Promise<void>;
  /** It throws a TemporaryFolderError unless `fill` is what fails. */
  saveTemporary(size: number, fill: Fill): Promise<TemporaryFile>;
}

export interface Transport {
  /** Sends an API request. */
  fetch(url: string, request: HttpRequest): Promise<Response>;
  /** Uploads to a presigned URL. */
  put(url: string, request: HttpRequest, body: PutBody): Promise<Response>;
  /** Downloads from a presigned URL. */
  get(url: string, request: HttpRequest, gathering?: Gathering): Promise<Downloaded>;
}

interface Platform extends Transport {
  crc32c: typeof crc32c;
  createMd5(): { update(bytes: Uint8Array): unknown; digest(): Uint8Array };
  files?: Files;
  /** Whether the size of a Blob, and the positions in it, are limited to 32 bits. */
  has32BitBlobs?: boolean;
  allocate(size: number): Bytes;
  fromText(text: string): Bytes;
  fromBase64(text: string): Bytes;
  toBase64(bytes: Uint8Array): string;
  /** Present where `fetch` supports `ca`. */
  readAuthorities?(path: string): Authorities;
  /** Returns a value for Spillway-Poll-Id. Browsers lack it, because a deployment's CORS rules may not allow that header. */
  newPollId?(): string;
  /** Returns the default name of a consumer. */
  processName?(): string;
  /** Calls `listener` if the process exits, and returns a function that removes the listener. */
  onExit?(listener: () => void): () => void;
  keepClaims?(options: KeeperOptions): ClaimKeeper | undefined;
  /** Returns the module `@opentelemetry/api`, if it is installed. */
  loadOpenTelemetry?(): unknown;
  /** Holds the trace headers of the message that is being handled. */
  handling?: { run<T>(headers: Strings, work: () => T): T; getStore(): Strings | undefined };
  /** Holds the Cancellation of the handler that is running. */
  cancellation?: { run<T>(cancellation: object, work: () => T): T; getStore(): object | undefined };
}

export const webTransport: Transport = {
  fetch: async (url, { fetch: send = fetch, ...request }) => send(url, request as RequestInit),
  async put(url, request, body) {
    // Browsers cannot stream a request with a Content-Length, but they keep large Blobs on disk.
    const whole = body.whole ?? (await toBlob(body.read()));
    if (!request.fetch && canPutWithProgress()) return putWithProgress(url, request, whole, body.onSent);
    body.onSendingUnobserved();
    const { fetch: send = fetch, ...init } = request;
    return send(url, { ...init, body: whole } as RequestInit);
  },
  get: async (url, request) => ({ response: await webTransport.fetch(url, request) }), // a browser sets Accept-Encoding for a range itself
};

export const platform: Platform = {
  ...webTransport,
  crc32c,
  createMd5: () => md5.create(),
  allocate: (size) => new Uint8Array(size) as Bytes,
  fromText: (text) => new TextEncoder().encode(text) as Bytes,
  fromBase64(text) {
    const binary = atob(text);
    return platform.allocate(binary.length).map((_, i) => binary.charCodeAt(i)) as Bytes;
  },
  toBase64(bytes) {
    let binary = "";
    for (let i = 0; i < bytes.length; i += 8192) binary += String.fromCharCode(...bytes.subarray(i, i + 8192));
    return btoa(binary);
  },
};

const environment = (): Partial<Strings> => (globalThis as { process?: { env?: Partial<Strings> } }).process?.env ?? {};

/** Reads an environment variable, in runtimes that have them. */
export function variable(name: string): string | undefined {
  try {
    return environment()[name];
  } catch {
    return undefined; // Deno throws without the permission
  }
}

/** Lists the environment's variables, or none if it may not be read. */
export function variables(): [name: string, value?: string][] {
  try {
    return Object.entries(environment());
  } catch {
    return [];
  }
}

/** Returns the file system, for the function `caller`. */
export function requireFiles(caller: string): Files {
  if (!platform.files) throw new TypeError(`${caller} needs Node.js`);
  return platform.files;
}

async function toBlob(chunks: AsyncIterable<Uint8Array>): Promise<Blob> {
  const parts = [];
  for await (const chunk of chunks) parts.push(new Blob([chunk as Uint8Array<ArrayBuffer>]));
  return new Blob(parts);
}

/** Waits for some seconds and returns true, or returns false as soon as `signal` aborts. */
export function sleep(seconds: number, signal?: AbortSignal): Promise<boolean> {
  return new Promise((resolve) => {
    const finish = (): void => {
      clearTimeout(timer);
      signal?.removeEventListener("abort", finish);
      resolve(!signal?.aborted);
    };
    const timer = setTimeout(finish, signal?.aborted ? 0 : 1000 * seconds);
    signal?.addEventListener("abort", finish);
  });
}

/** Returns the result of `work`, or rejects as soon as `signal` aborts. */
export function abortable<T>(work: Promise<T>, signal?: AbortSignal): Promise<T> {
  if (!signal) return work;
  return new Promise((resolve, reject) => {
    const abort = (): void => reject(signal.reason);
    if (signal.aborted) abort();
    signal.addEventListener("abort", abort);
    work.finally(() => signal.removeEventListener("abort", abort)).then(resolve, reject);
  });
}
