// A webhook's request, from a fetch handler or from node:http. The types of Node.js are only described, so that this runs anywhere.
import { typeTag } from "./validate.js";

/** The size of the largest event that a trigger sends. */
export const MAX_BODY_BYTES = 6 << 20;

export interface WebhookRequest {
  method?: string;
  header(name: string): string | undefined;
  /** Whether something else has read the body, so that the signed bytes are gone. */
  isConsumed: boolean;
  /** Returns the body, or undefined if it exceeds MAX_BODY_BYTES. */
  read(): Promise<Uint8Array | undefined>;
  /** Aborts if the dispatcher stops waiting for the response. */
  signal: AbortSignal;
}

/** The members of an IncomingMessage that are used. A body parser sets `body`. */
export interface NodeRequest extends AsyncIterable<Uint8Array> {
  method?: string;
  headers: Record<string, string | string[] | undefined>;
  readableDidRead: boolean;
  body?: unknown;
}

/** The members of a ServerResponse that are used. */
export interface NodeResponse {
  headersSent: boolean;
  writableEnded: boolean;
  once(event: "close", listener: () => void): unknown;
  writeHead(status: number, headers: Record<string, string>): unknown;
  end(body: string): unknown;
}

export function fromFetch(request: Request): WebhookRequest {
  const read = async (): Promise<Uint8Array | undefined> => {
    const reader = request.body?.getReader();
    return reader ? readLimited(() => reader.read()) : new Uint8Array();
  };
  const header = (name: string): string | undefined => request.headers.get(name) ?? undefined;
  return { method: request.method, header, isConsumed: request.bodyUsed, read, signal: request.signal };
}

export function fromNode(request: NodeRequest, response: NodeResponse): WebhookRequest {
  const raw = typeTag(request.body) === "Uint8Array" ? (request.body as Uint8Array) : undefined; // as express.raw() leaves it
  const read = async (): Promise<Uint8Array | undefined> => {
    if (raw) return raw.length > MAX_BODY_BYTES ? undefined : raw;
    // Leaving a `for await` loop early would destroy the connection before the response.
    const chunks = request[Symbol.asyncIterator]();
    return readLimited(() => chunks.next());
  };
  const disconnected = new AbortController();
  response.once("close", () => response.writableEnded || disconnected.abort());
  const header = (name: string): string | undefined => request.headers[name]?.toString();
  return { method: request.method, header, isConsumed: !raw && request.readableDidRead, read, signal: disconnected.signal };
}

async function readLimited(next: () => Promise<{ done?: boolean; value?: Uint8Array }>): Promise<Uint8Array | undefined> {
  const chunks: Uint8Array[] = [];
  let size = 0;
  for (let chunk = await next(); !chunk.done; chunk = await next()) {
    size += chunk.value!.length;
    if (size > MAX_BODY_BYTES) return undefined;
    chunks.push(chunk.value!);
  }
  const body = new Uint8Array(size);
  let position = 0;
  for (const chunk of chunks) {
    body.set(chunk, position);
    position += chunk.length;
  }
  return body;
}
