// Reading a response in large chunks, in Node.js.
import type { IncomingMessage } from "node:http";
import { finished } from "node:stream";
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
  stream.pause().on("data", (chunk: Buffer) => {
    if (filled === 0) timer = setTimeout(deliver, 1000 * seconds);
    const copied = chunk.copy(buffer, filled);
    filled += copied;
    if (filled === buffer.length) deliver();
    if (copied < chunk.length) stream.unshift(chunk.subarray(copied));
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
