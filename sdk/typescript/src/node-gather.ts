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
  const deliver = (): void => {
    clearTimeout(timer);
    stream.pause(); // the buffer belongs to the reader until it asks for more
    wake?.();
  };
  const copiedChunks = freeAfterEachRead(stream);
  stream.pause().on("data", (chunk: Buffer) => {
    if (filled === 0) timer = setTimeout(deliver, 1000 * seconds);
    const copied = chunk.copy(buffer, filled);
    filled += copied;
    if (filled === buffer.length) deliver();
    if (copied < chunk.length) stream.unshift(chunk.subarray(copied));
    else copiedChunks?.push(chunk);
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
    if (filled > 0) yield buffer.subarray(0, filled);
    filled = 0;
  }
}

/**
 * Frees the memory of each read from a response's socket, and of the chunks that the caller adds to the returned list. Node.js allocates
 * twice the size of a body. Left to itself, V8 frees that with a full collection every 10 MB, which nearly doubles a download's CPU time.
 */
function freeAfterEachRead(stream: IncomingMessage): Buffer[] | undefined {
  const { socket } = stream;
  // The socket of a mock may emit buffers that its owner still needs.
  if (stream.complete || (socket.constructor !== Socket && socket.constructor !== TLSSocket)) return undefined;
  const chunks: Buffer[] = [];
  // This listener follows that of the HTTP parser. Unless a chunk is still buffered or there is another listener, nothing needs the bytes.
  const free = (read: Buffer): void => {
    const used = [...chunks.splice(0), read];
    if (stream.readableLength > 0 || socket.listenerCount("data") !== 2 || stream.listenerCount("data") !== 1) return;
    for (const { buffer, length } of used) if (length > 0 && length === buffer.byteLength) (buffer as ArrayBuffer).transfer(0);
  };
  socket.on("data", free);
  const stop = (): void => void socket.off("data", free);
  stream.prependOnceListener("end", stop).once("close", stop); // before the socket can serve another request
  return chunks;
}
