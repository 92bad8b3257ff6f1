// What differs between runtimes. The defaults use only web APIs; node-platform.ts replaces them.

/** A Buffer in Node.js, and a Uint8Array elsewhere. */
export type Bytes = typeof globalThis extends { Buffer: { isBuffer(value: unknown): value is infer B } } ? B : Uint8Array;
export type Strings = Record<string, string>;
export type Json = Record<string, unknown>;
export type Chunks = ReadableStream<Uint8Array> | AsyncIterable<Uint8Array>;
/** Certificate authorities in PEM format. */
export type Authorities = string | Uint8Array;
export type Fetch = (url: string, init: RequestInit) => Promise<Response>;

export interface HttpRequest {
  method?: string;
  headers?: Strings;
  body?: string | Uint8Array;
  /** A body that must not be buffered. */
  stream?: { chunks: AsyncIterable<Uint8Array>; size: number; blob?: Blob };
  redirect?: "manual" | "follow";
  signal?: AbortSignal;
  ca?: Authorities;
  /** Replaces the global `fetch`. */
  fetch?: Fetch;
}

interface Platform {
  fetch(url: string, request: HttpRequest): Promise<Response>;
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
  /** Returns the module `@opentelemetry/api`, if it is installed. */
  loadOpenTelemetry?(): unknown;
  /** Holds the trace headers of the message that is being handled. */
  handling?: { run<T>(headers: Strings, work: () => T): T; getStore(): Strings | undefined };
}

export const platform: Platform = {
  async fetch(url, { stream, fetch: send = fetch, ...request }) {
    // Browsers cannot stream a request with a Content-Length, but they keep large Blobs on disk.
    const body = stream ? (stream.blob ?? (await toBlob(stream.chunks))) : request.body;
    return send(url, { ...request, body } as RequestInit);
  },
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

export async function toBlob(chunks: AsyncIterable<Uint8Array>): Promise<Blob> {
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
