// Uploading and downloading the bodies that travel by reference.
import type { Connection, ObjectTarget } from "./connection.js";
import { type Failure, toError } from "./errors.js";
import { exchange, responseError, throwNoResponse, TIMEOUT } from "./http.js";
import { type Chunks, platform, type Strings } from "./platform.js";
import { retry } from "./retry.js";

export type Body = string | Uint8Array | Blob | Chunks;
/** A body of known size. Unlike bytes and Blobs, a stream can be read only once. */
export type Source = { data: Uint8Array | Blob | Chunks; size: number };
export type Reference = { url: string; headers?: Strings; offset: number; length: number; format: string };
type Uploads = { uploads: [{ object: string; url: string; method: string; headers?: Strings; error?: Failure }] };

export function toSource(body: Body, size?: number): Source {
  if (typeof body === "string") body = platform.fromText(body);
  else if (ArrayBuffer.isView(body)) body = new Uint8Array(body.buffer, body.byteOffset, body.byteLength);
  else if (body instanceof ArrayBuffer) body = new Uint8Array(body);
  if (body instanceof Uint8Array) return { data: body, size: body.length };
  if (body instanceof Blob) return { data: body, size: body.size };
  if (!(Symbol.asyncIterator in Object(body) || "getReader" in Object(body))) {
    throw new TypeError("a body is a string, a Uint8Array, a Blob or a stream; use sendJson for objects, arrays and other values");
  }
  // A Node.js stream may fail while it is queued, and an error event without a listener ends the process. Reading it throws the error.
  (body as { on?: (event: string, listener: () => void) => void }).on?.("error", () => {});
  if (size === undefined || !Number.isSafeInteger(size) || size < 0) throw new TypeError("a stream needs the option size, in bytes");
  return { data: body, size };
}

/** Iterates over a web stream, which not every browser can do by itself. */
export async function* iterate(chunks: Chunks): AsyncGenerator<Uint8Array, void> {
  if (!("getReader" in chunks)) return yield* chunks;
  const reader = chunks.getReader();
  try {
    for (let next = await reader.read(); !next.done; next = await reader.read()) yield next.value;
  } finally {
    await reader.cancel();
  }
}

/** Yields the chunks of a source, and throws unless they have exactly its size. */
export async function* readSource({ data, size }: Source): AsyncGenerator<Uint8Array, void> {
  if (data instanceof Uint8Array) return yield data;
  let [length, last]: [number, Uint8Array?] = [0];
  for await (const chunk of iterate(data instanceof Blob ? data.stream() : data)) {
    if (!(chunk instanceof Uint8Array)) throw new TypeError("a stream must yield Uint8Arrays");
    if ((length += chunk.length) > size) throw new RangeError(`the stream is longer than its size of ${size} bytes`);
    // The final bytes are held back, so that a stream that is too long never completes its upload.
    if (length < size) yield chunk;
    else last ??= chunk;
  }
  if (length < size) throw new RangeError(`the stream ended after ${length} of ${size} bytes`);
  if (last) yield last;
}

/** Uploads a body, and returns the name of its object. */
export function upload(connection: Connection, topicPath: string, source: Source): Promise<string> {
  const { data, size } = source;
  const blob = data instanceof Blob ? data : undefined;
  let finalError: unknown; // set once another attempt cannot succeed
  let started = false;
  async function* chunks(): AsyncGenerator<Uint8Array, void> {
    started = true;
    // Not yield*, which would pass the request's own errors to the source.
    const reading = readSource(source);
    try {
      const next = () => reading.next().catch((error: unknown) => Promise.reject((finalError = error)));
      for (let chunk = await next(); !chunk.done; chunk = await next()) yield chunk.value;
    } finally {
      await reading.return();
    }
  }
  const attempt = async (timeout: number): Promise<string> => {
    const request = JSON.stringify({ objects: [{ size }] });
    const { json } = await connection.send<Uploads>("POST", `${topicPath}/uploads`, request, { timeout });
    const [{ object, url, method, headers, error }] = json.uploads;
    if (error) throw toError(error);
    const body = data instanceof Uint8Array ? { body: data } : { stream: { chunks: chunks(), size, blob } };
    const target = connection.objectTarget(url);
    try {
      const { response, text } = await exchange(target.url, { method, headers, ...connection.transport, ...body }, timeout);
      if (!response.ok) throw responseError(response, text);
      return object;
    } catch (failure) {
      if (!finalError) target.failOverOnError(failure); // a failure of the source says nothing about the server
      throw failure;
    }
  };
  const attemptOrGiveUp = (timeout: number): Promise<string | undefined> =>
    attempt(timeout).catch((error: unknown) => {
      if (started && !blob) finalError ??= error;
      return finalError ? undefined : Promise.reject(error);
    });
  return retry(connection.retryFor, attemptOrGiveUp).then((object) => object ?? Promise.reject(finalError));
}

/** Yields the bytes of a reference. After a failure, the download resumes where it has stopped. */
export async function* download(connection: Connection, reference: Reference, signal?: AbortSignal): AsyncGenerator<Uint8Array, void> {
  const end = reference.offset + reference.length;
  let position = reference.offset;
  let controller = new AbortController();
  let reader: ReadableStreamDefaultReader<Uint8Array> | undefined;
  let target: ObjectTarget | undefined;
  const abort = (): void => controller.abort();

  async function open(): Promise<ReadableStreamDefaultReader<Uint8Array>> {
    controller = new AbortController();
    target = connection.objectTarget(reference.url);
    const headers = { ...reference.headers, range: `bytes=${position}-${end - 1}` };
    const request = { headers, signal: controller.signal, ...connection.transport };
    const response = await platform.fetch(target.url, request).catch(throwNoResponse);
    if (!response.ok) throw responseError(response, await response.text().catch(() => ""));
    if (response.status !== 206 && position > 0) throw toError({ code: "unsupported", message: "the object store ignores ranges" });
    return response.body!.getReader();
  }

  // The timeout applies to each chunk, so the caller may take as long as it likes between chunks.
  async function nextChunk(): Promise<Uint8Array> {
    signal?.throwIfAborted();
    const timer = setTimeout(abort, 1000 * TIMEOUT);
    try {
      const { value } = await (reader ??= await open()).read().catch(throwNoResponse);
      return value?.subarray(0, end - position) ?? throwNoResponse("the download ended early");
    } catch (error) {
      reader = undefined;
      signal?.throwIfAborted();
      target?.failOverOnError(error);
      throw error;
    } finally {
      clearTimeout(timer);
    }
  }

  signal?.addEventListener("abort", abort);
  try {
    while (position < end) {
      const chunk = await retry(connection.retryFor, nextChunk, signal);
      position += chunk.length;
      yield chunk;
    }
  } finally {
    signal?.removeEventListener("abort", abort);
    if (position < end) abort();
  }
}
