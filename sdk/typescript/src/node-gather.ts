// Reading a response in large chunks, in Node.js.
import type { IncomingMessage } from "node:http";
import { Socket } from "node:net";
import { finished } from "node:stream";
import { TLSSocket } from "node:tls";
import type { Gathering } from "./platform.js";

/**
 * Copies the body of a response into a buffer, and yields that when it is full, when its first byte has waited long enough, and at the end.
 * Passing each of the network's chunks through a download's iterators and timers would cost more than receiving it.
 */
export async function* gather(stream: IncomingMessage, { buffer, seconds }: Gathering): AsyncGenerator<Uint8Array, void> {
  let filled = 0;
  let end: { error?: Error | null } | undefined;
  let wake: (() => void) | undefined;
  let timer: NodeJS.Timeout | undefined;
  let split: Buffer | undefined; // the chunk whose rest comes next
  const spent = new SpentChunks(stream);
  const deliver = (): void => {
    clearTimeout(timer);
    stream.pause(); // the buffer belongs to the reader until it asks for more
    wake?.();
  };
  stream.pause().on("data", (chunk: Buffer) => {
    if (filled === 0) timer = setTimeout(deliver, 1000 * seconds);
    const copied = chunk.copy(buffer, filled);
    filled += copied;
    if (filled === buffer.length) deliver();
    if (copied < chunk.length) {
      split ??= chunk;
      stream.unshift(chunk.subarray(copied));
    } else {
      spent.add(split ?? chunk);
      split = undefined;
    }
  });
  finished(stream, (error) => {
    end = { error };
    deliver();
  });
  for (;;) {
    if (end?.error) throw end.error;
    if (end) return;
    const delivered = new Promise<void>((resolve) => (wake = resolve));
    stream.resume();
    await delivered;
    spent.free();
    if (filled > 0) yield buffer.subarray(0, filled);
    filled = 0;
  }
}

/**
 * Frees the memory of a response's chunks. Node.js allocates each twice, in the socket and in the parser. Left to the garbage collector,
 * they cause a collection of the application's whole heap every few MiB, which costs as much as the rest of a download.
 */
class SpentChunks {
  readonly #buffers = new Set<ArrayBuffer>();
  readonly #stream: IncomingMessage;
  /** Absent if a mock supplies the chunks or records them. They may then belong to the application. */
  readonly #socket?: Socket;

  constructor(stream: IncomingMessage) {
    this.#stream = stream;
    const { socket } = stream;
    if (stream.complete || Object.hasOwn(stream, "push") || (socket.constructor !== Socket && socket.constructor !== TLSSocket)) return;
    this.#socket = socket;
    const parsed: Buffer[] = [];
    const addParsed = (chunk: Buffer): void => {
      parsed.push(chunk);
      if (stream.complete) socket.off("data", addParsed); // another request may get the socket
      else if (stream.readableLength === 0) for (const each of parsed.splice(0)) this.add(each); // no unread bytes can refer to them
    };
    socket.on("data", addParsed);
  }

  /** Takes a chunk whose bytes have been copied, unless it shares its memory, or a listener of the application may have kept it. */
  add({ buffer, length }: Buffer): void {
    const isUnobserved = this.#stream.listenerCount("data") === 1 && this.#socket?.listenerCount("data") === 2; // the parser's and this one
    if (isUnobserved && length > 0 && length === buffer.byteLength) this.#buffers.add(buffer as ArrayBuffer);
  }

  /** Must not be called by a listener for data, during which the parser still reads the chunk. */
  free(): void {
    for (const buffer of this.#buffers) buffer.transfer(0);
    this.#buffers.clear();
  }
}
