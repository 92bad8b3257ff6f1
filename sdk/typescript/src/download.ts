// Downloading a body from the object store: in ranges, resumed after failures, and verified.
import { combineCrc32c, formatChecksum } from "./crc32c.js";
import { isRetryable, SpillwayError, toError } from "./errors.js";
import { origin, throwNoResponse } from "./http.js";
import { type ApiResponse, platform, type Sink } from "./platform.js";
import { type Progress, retry } from "./retry.js";
import { iterate } from "./sources.js";
import { type Location, type Reference, type StoredBody, validateFormat } from "./stored-body.js";
import { isUrlRejected, MAX_PARALLEL, MAX_RENEWALS, SINGLE_REQUEST_BYTES, StallTimer, statusOf, storeError, TaskGroup } from "./transfer.js";
import { Condition } from "./waiting.js";

const RANGE_BYTES = 8 << 20;
/** How many ranges a stream holds in memory. */
const READ_AHEAD_RANGES = 4;
/** The size up to which the network's chunks are gathered before they are processed and written, and the seconds that they may wait for that. */
const GATHER_BYTES = 1 << 20;
const GATHER_SECONDS = 0.05;
/** A stream's chunks are copies, because the buffers of its ranges are reused. */
const STREAM_CHUNK_BYTES = 256 << 10;

/** Positions within the body. `end` is exclusive. */
type Range = { start: number; end: number };
/** With a `buffer`, each chunk is valid only until the next is requested. */
type Read = { isParallel: boolean; signal?: AbortSignal; buffer?: Uint8Array };

/** A store or a proxy has responded to a request for a range with the whole object. */
class RangeIgnoredError extends Error {}

/** Writes a body to a sink, in any order. A damaged body is downloaded once more. */
export async function downloadTo(body: StoredBody, sink: Sink, signal?: AbortSignal): Promise<void> {
  try {
    await new Download(body).writeTo(sink, signal);
  } catch (error) {
    if (!(error instanceof SpillwayError && error.code === "corrupt")) throw error;
    await new Download(body).writeTo(sink, signal);
  }
}

/** Yields a body in order. If it is damaged, an error takes the place of the last chunk. */
export const downloadChunks = (body: StoredBody, signal?: AbortSignal): AsyncGenerator<Uint8Array, void> => new Download(body).stream(signal);

class Download {
  readonly #progress: Progress = { count: 0 };
  readonly #ranges: Range[];

  constructor(readonly body: StoredBody) {
    const { size } = body;
    const length = size <= SINGLE_REQUEST_BYTES ? size : RANGE_BYTES;
    this.#ranges = Array.from({ length: Math.ceil(size / length) }, (_, i) => ({ start: i * length, end: Math.min((i + 1) * length, size) }));
  }

  async writeTo(sink: Sink, signal?: AbortSignal): Promise<void> {
    const crc = await this.#writeRanges(this.#ranges, sink, signal).catch((error: unknown) => {
      if (!(error instanceof RangeIgnoredError)) throw error;
      return this.#writeRanges([{ start: 0, end: this.body.size }], sink, signal);
    });
    this.#verify(crc);
  }

  async *stream(signal?: AbortSignal): AsyncGenerator<Uint8Array, void> {
    const { size } = this.body;
    let position = 0;
    let crc = 0;
    const accept = (chunk: Uint8Array): Uint8Array => {
      signal?.throwIfAborted();
      position += chunk.length;
      crc = platform.crc32c(chunk, crc);
      if (position === size) this.#verify(crc);
      return chunk;
    };
    try {
      if (this.#ranges.length > 1) for await (const chunk of this.#readAhead(signal)) yield accept(chunk);
    } catch (error) {
      if (!(error instanceof RangeIgnoredError)) throw error;
    }
    for await (const chunk of this.#read({ start: position, end: size }, { isParallel: false, signal })) yield accept(chunk);
  }

  #verify(crc: number): void {
    const { checksum, id } = this.body;
    if (!checksum?.startsWith("crc32c:") || checksum === formatChecksum(crc)) return;
    throw toError({ code: "corrupt", message: `the body of message ${id} has the checksum ${formatChecksum(crc)} instead of ${checksum}` });
  }

  /** Downloads ranges in parallel, and returns their combined CRC. */
  async #writeRanges(ranges: Range[], sink: Sink, signal?: AbortSignal): Promise<number> {
    const crcs = ranges.map(() => 0);
    const remaining = ranges.entries();
    const tasks = new TaskGroup(signal);
    const work = async (taskSignal: AbortSignal): Promise<void> => {
      const size = Math.min(this.body.size, GATHER_BYTES);
      const buffer = platform.allocate(size);
      const read = { isParallel: ranges.length > 1, signal: taskSignal, buffer: platform.allocate(size) };
      for (const [i, range] of remaining) {
        let position = range.start;
        for await (const chunk of coalesce(this.#read(range, read), buffer)) {
          crcs[i] = platform.crc32c(chunk, crcs[i]);
          await sink(chunk, position);
          position += chunk.length;
        }
      }
    };
    for (let i = 0; i < Math.min(ranges.length, MAX_PARALLEL); i++) tasks.start(work);
    await tasks.wait();
    return ranges.reduce((crc, { start, end }, i) => combineCrc32c(crc, crcs[i]!, end - start), 0);
  }

  /** Yields the body while its next ranges arrive. A range has room for all its bytes, so a reader that pauses holds no connection. */
  async *#readAhead(signal?: AbortSignal): AsyncGenerator<Uint8Array, void> {
    type Slot = { range: Range; buffer: Uint8Array; filled: number; failure?: { error: unknown } };
    const tasks = new TaskGroup(signal);
    const arrived = new Condition();
    const remaining = this.#ranges.values();
    const slots: Slot[] = [];
    const fill = (slot: Slot): void => {
      slot.failure = undefined;
      tasks.start(async (taskSignal) => {
        try {
          for await (const chunk of this.#read({ start: slot.range.start + slot.filled, end: slot.range.end }, { isParallel: true, signal: taskSignal })) {
            slot.buffer.set(chunk, slot.filled);
            slot.filled += chunk.length;
            arrived.notify();
          }
        } catch (error) {
          slot.failure = { error };
          arrived.notify();
        }
      });
    };
    const startNext = (reused?: Uint8Array): void => {
      const range = remaining.next().value;
      if (!range) return;
      const slot: Slot = { range, buffer: reused ?? platform.allocate(RANGE_BYTES), filled: 0 };
      slots.push(slot);
      fill(slot);
    };
    try {
      for (let i = 0; i < READ_AHEAD_RANGES; i++) startNext();
      while (slots.length > 0) {
        const slot = slots.shift()!;
        for (let taken = 0; taken < slot.range.end - slot.range.start; ) {
          if (isRetryable(slot.failure?.error)) fill(slot); // it gave up while the reader was elsewhere, and the outage may be over
          await arrived.until(() => slot.filled > taken || slot.failure !== undefined);
          if (slot.failure) throw slot.failure.error;
          const chunk = platform.allocate(Math.min(slot.filled - taken, STREAM_CHUNK_BYTES));
          chunk.set(slot.buffer.subarray(taken, taken + chunk.length));
          taken += chunk.length;
          yield chunk;
        }
        startNext(slot.buffer);
      }
    } finally {
      tasks.cancel(new Error("the stream has ended"));
      await tasks.wait().catch(() => {});
    }
  }

  /** Yields the bytes of a range. After a failure, it resumes where it has stopped. */
  async *#read({ start, end }: Range, read: Read): AsyncGenerator<Uint8Array, void> {
    let position = start;
    let chunks: AsyncGenerator<Uint8Array, void> | undefined;
    const nextChunk = async (timeout: number): Promise<Uint8Array> => {
      chunks ??= this.#readOnce({ start: position, end }, read, timeout);
      try {
        return (await chunks.next()).value!;
      } catch (error) {
        chunks = undefined;
        throw error;
      }
    };
    try {
      while (position < end) {
        const chunk = await retry(this.body.connection.retryFor, nextChunk, read.signal, this.#progress);
        this.#progress.count++;
        position += chunk.length;
        yield chunk;
      }
    } finally {
      await chunks?.return();
    }
  }

  /** Makes one attempt to read a range, with a new URL if the store rejects the known one. */
  async *#readOnce(range: Range, read: Read, timeout: number): AsyncGenerator<Uint8Array, void> {
    let rejected: Location | undefined;
    for (let renewals = 0; ; renewals++) {
      const location = await this.body.locate(timeout, read.signal, rejected);
      if (location instanceof Uint8Array) return yield location.subarray(range.start, range.end);
      validateFormat(location);
      try {
        return yield* this.#get(location, range, read);
      } catch (error) {
        // After a 404, the body may have moved to another object.
        const mayHelp = isUrlRejected(error) ? renewals < MAX_RENEWALS : statusOf(error) === 404 && renewals === 0;
        if (!mayHelp) throw error;
        rejected = location;
      }
    }
  }

  /** Sends one GET, and yields exactly the bytes of the range or throws. */
  async *#get(reference: Reference, range: Range, { isParallel, signal, buffer }: Read): AsyncGenerator<Uint8Array, void> {
    const { connection } = this.body;
    const [first, length] = [reference.offset + range.start, range.end - range.start];
    const headers = { ...reference.headers, range: `bytes=${first}-${first + length - 1}` };
    const target = connection.objectTarget(reference.url);
    const timer = new StallTimer(signal);
    const noResponse = (error: unknown): never => throwNoResponse(timer.signal.reason ?? error, origin(target.url));
    let isFinished = false;
    try {
      timer.start(connection.stallTimeout);
      const gathering = buffer && { buffer, seconds: Math.min(GATHER_SECONDS, connection.stallTimeout / 10) };
      const { response, body } = await platform.get(target.url, { headers, signal: timer.signal, ...connection.transport }, gathering).catch(noResponse);
      if (!response.ok) throw storeError(response, await response.text().catch(() => ""));
      const isPartial = validateResponse(response, first, length, body === undefined);
      if (!isPartial && isParallel) throw new RangeIgnoredError();
      const chunks = iterate(body ?? response.body!);
      let skip = isPartial ? 0 : first;
      for (let missing = length; missing > 0; ) {
        timer.start(connection.stallTimeout);
        const received = (await chunks.next().catch(noResponse)).value ?? noResponse("the download ended early");
        const chunk = received.subarray(skip, skip + missing);
        skip = Math.max(skip - received.length, 0);
        missing -= chunk.length;
        if (missing === 0 && isPartial) {
          // A browser hides the Content-Encoding of another origin, so surplus bytes may be the only sign of decompression.
          if (chunk.length < received.length || !(await chunks.next().catch(noResponse)).done) throw decompressedError();
          isFinished = true;
        }
        timer.stop();
        if (chunk.length > 0) yield chunk;
      }
    } catch (error) {
      signal?.throwIfAborted();
      target.failOverOnError(error);
      throw error;
    } finally {
      timer.close(isFinished);
    }
  }
}

/**
 * Copies small chunks into `buffer`, and yields it whenever it is full, and the remainder at the end. A chunk that would fill it is passed on.
 * A write to a file has a fixed cost that would dominate with the chunks of `fetch`, or those of a slow link.
 */
async function* coalesce(chunks: AsyncIterable<Uint8Array>, buffer: Uint8Array): AsyncGenerator<Uint8Array, void> {
  let filled = 0;
  for await (let rest of chunks) {
    if (rest.length >= buffer.length) {
      if (filled > 0) yield buffer.subarray(0, filled);
      filled = 0;
      yield rest;
      continue;
    }
    while (rest.length > 0) {
      const taken = rest.subarray(0, buffer.length - filled);
      buffer.set(taken, filled);
      rest = rest.subarray(taken.length);
      filled = (filled + taken.length) % buffer.length;
      if (filled === 0) yield buffer;
    }
  }
  if (filled > 0) yield buffer.subarray(0, filled);
}

/** Returns true if a successful response has the requested range, and false if it has the whole object. */
function validateResponse({ status, headers, type }: ApiResponse, first: number, length: number, isDecoded: boolean): boolean {
  if (isDecoded && !/^(identity|aws-chunked|)$/i.test(headers.get("Content-Encoding") ?? "")) throw decompressedError();
  if (status === 200) return false;
  const [range, declared] = [headers.get("Content-Range"), headers.get("Content-Length")];
  // A bucket's CORS rule need not expose Content-Range.
  const isExpected = range === null ? type === "cors" : range.startsWith(`bytes ${first}-${first + length - 1}/`);
  if (status === 206 && isExpected && (declared === null || Number(declared) === length)) return true;
  if (Number(range?.split("/")[1]) < first + length) throw toError({ code: "corrupt", message: "the stored object is shorter than the body" });
  throw toError({ code: "unavailable", message: `the object store did not return the requested range (status ${status})`, retryable: true });
}

function decompressedError(): SpillwayError {
  const message = "the object store returned more bytes than requested, or a Content-Encoding that fetch would decode; upgrade the server";
  return toError({ code: "unsupported", message });
}
