// What Node.js can do beyond the web APIs.
import { AsyncLocalStorage } from "node:async_hooks";
import { createHash, getFips } from "node:crypto";
import { readFileSync } from "node:fs";
import http, { type ClientRequest, type IncomingMessage } from "node:http";
import https from "node:https";
import { createRequire } from "node:module";
import { hostname } from "node:os";
import { text as readText } from "node:stream/consumers";
import tls from "node:tls";
import zlib from "node:zlib";
import { nodeFiles } from "./node-files.js";
import { gather } from "./node-gather.js";
import { type Authorities, type Downloaded, type Gathering, type HttpRequest, platform, type PutBody, type Strings } from "./platform.js";

/** A body of up to this size is written whole before a proxy can close the connection. */
export const SMALL_BODY_BYTES = 32 << 10;
/** How long to wait for the response to `Expect: 100-continue`, which not every server sends. */
const CONTINUE_TIMEOUT_MS = 1000;
/** The progress of an upload is known only when a write has finished, so a write must be quick even on a slow link. */
const WRITE_BYTES = 64 << 10;
const MAX_REDIRECTS = 5;
// Compressed responses would double the CPU time of receiving, in the client and in the server.
export const IDENTITY = { "accept-encoding": "identity" };

const originalFetch = globalThis.fetch;

/** Returns whether the application has replaced the global `fetch` since this module was loaded. */
export const isFetchReplaced = (): boolean => globalThis.fetch !== originalFetch;

/** Replaces the defaults of `platform`. Optional dependencies are resolved from the file `entryPoint`. */
export function useNodePlatform(entryPoint: string): void {
  const webFetch = platform.fetch;
  const send: typeof webFetch = (url, request) => {
    // fetch has no option for certificate authorities.
    if (!request.fetch && request.ca) return nodeFetch(url, request, false);
    return webFetch(url, { ...request, headers: { ...IDENTITY, ...request.headers } });
  };
  // A proxy may respond with 413 and close the connection while the body is being written, and Node.js then discards the response.
  // The incomplete request had no effect, so it is repeated, and this time waits for the response first.
  platform.fetch = (url, request) =>
    send(url, request).catch((error: unknown) => {
      if (request.fetch || (request.body?.length ?? 0) <= SMALL_BODY_BYTES || !isWriteFailure(error)) throw error;
      return nodeFetch(url, request, true);
    });
  // Transfers avoid fetch, which hides the progress of an upload, keeps a streamed body in memory, and decompresses downloads.
  const { put: webPut, get: webGet } = platform;
  platform.put = (url, request, body) =>
    request.fetch || (usesFetch(request) && body.whole instanceof Uint8Array) ? webPut(url, request, body) : nodePut(url, request, body);
  platform.get = async (url, request, gathering) => {
    if (!usesFetch(request)) return nodeGet(url, request, gathering);
    const { response } = await webGet(url, request);
    if (request.fetch || (response.headers.get("Content-Encoding") ?? "identity") === "identity") return { response };
    await response.body?.cancel();
    return nodeGet(url, request, gathering);
  };
  platform.files = nodeFiles;
  platform.has32BitBlobs = true;
  platform.crc32c = (zlib as { crc32c?: typeof platform.crc32c }).crc32c ?? platform.crc32c; // older releases of Node.js lack it
  if (!getFips()) platform.createMd5 = () => createHash("md5"); // FIPS mode forbids it
  platform.readAuthorities = (path) => readFileSync(path, "utf8");
  platform.allocate = (size) => Buffer.alloc(size);
  platform.fromText = (text) => Buffer.from(text);
  platform.fromBase64 = (text) => Buffer.from(text, "base64");
  platform.toBase64 = (bytes) => (Buffer.isBuffer(bytes) ? bytes : Buffer.from(bytes)).toString("base64");
  platform.newPollId = () => crypto.randomUUID();
  let name: string | undefined;
  platform.processName = () => (name ??= processName());
  platform.onExit = onExit;
  platform.handling = new AsyncLocalStorage<Strings>();
  platform.cancellation = new AsyncLocalStorage<object>();
  platform.loadOpenTelemetry = () => {
    try {
      return createRequire(entryPoint)("@opentelemetry/api");
    } catch {
      return undefined; // it is an optional dependency
    }
  };
}

/** Returns whether the application has its own fetch or dispatcher, such as a proxy or a mock. Transfers then need it too. */
function usesFetch(request: HttpRequest): boolean {
  if (request.fetch || request.ca) return !request.ca;
  return isFetchReplaced() || Boolean(platform.isDispatcherReplaced?.());
}

function isWriteFailure(error: unknown): boolean {
  const cause = (error as Error | undefined)?.cause ?? error;
  return (cause as NodeJS.ErrnoException | undefined)?.syscall === "write";
}

function processName(): string {
  try {
    return `${hostname()}:${process.pid}`.replace(/[^!-~]/g, "_").slice(-128);
  } catch {
    return `unknown:${process.pid}`; // a sandbox may deny access to the host name
  }
}

// All producers share one listener, because Node.js warns about an event with more than ten.
const exitListeners = new Set<() => void>();
const callExitListeners = (): void => exitListeners.forEach((listener) => listener());

function onExit(listener: () => void): () => void {
  if (exitListeners.size === 0) process.on("exit", callExitListeners);
  exitListeners.add(listener);
  return () => {
    exitListeners.delete(listener);
    if (exitListeners.size === 0) process.off("exit", callExitListeners);
  };
}

// A secure context is slow to build. Each has its own agent, because a shared agent would reuse connections across contexts.
const agents = new Map<string, https.Agent>();

/** Returns an agent that trusts `ca` in addition to the default authorities, which presigned URLs of a public store need. */
function agentTrusting(ca: Authorities): https.Agent {
  const pem = typeof ca === "string" ? ca : Buffer.from(ca).toString();
  let agent = agents.get(pem);
  if (!agent) {
    const secureContext = tls.createSecureContext({ ca: [...tls.getCACertificates(), pem] });
    agents.set(pem, (agent = new https.Agent({ ...https.globalAgent.options, secureContext })));
  }
  return agent;
}

/** Writes the body of a request and ends it, or calls `fail`. */
type Write = (request: ClientRequest, fail: (error: unknown) => void) => void;

/** Sends a request over a kept-alive connection, and follows no redirects. */
function nodeRequest(url: string, { method, headers, signal, ca }: HttpRequest, write: Write): Promise<IncomingMessage> {
  return new Promise((resolve, reject) => {
    signal?.throwIfAborted();
    const isSecure = new URL(url).protocol === "https:";
    const options = { method, headers, agent: isSecure && ca ? agentTrusting(ca) : undefined };
    const request = (isSecure ? https : http).request(url, options, resolve).on("error", reject);
    // The option `signal` would destroy the socket with an error. If the response is complete but unread, nothing listens for that
    // error, and it ends the process.
    const fail = (error: unknown): void => {
      reject(error);
      request.destroy();
    };
    const abort = (): void => fail(signal?.reason);
    signal?.addEventListener("abort", abort);
    request.on("close", () => signal?.removeEventListener("abort", abort));
    write(request, fail);
  });
}

/** With `askFirst`, the server can refuse the body unsent. */
async function nodeFetch(url: string, options: HttpRequest, askFirst: boolean): Promise<Response> {
  const { body } = options;
  const write: Write = (request) => {
    if (!askFirst) return void request.end(body);
    request.setHeader("content-length", Buffer.byteLength(body ?? ""));
    writeOnContinue(request, () => request.end(body));
  };
  return toResponse(await nodeRequest(url, options, write));
}

async function nodePut(url: string, options: HttpRequest, body: PutBody): Promise<Response> {
  const write: Write = (request, fail) => {
    request.setHeader("content-length", body.size);
    const writeBody = (): void => void writeChunks(request, body).catch(fail);
    if (body.size > SMALL_BODY_BYTES) writeOnContinue(request, writeBody);
    else writeBody();
  };
  return toResponse(await nodeRequest(url, options, write));
}

/** Waits for each write, because the source reuses its buffer. It stops once the request has a response or has failed. */
async function writeChunks(request: ClientRequest, body: PutBody): Promise<void> {
  let isOver = false;
  let wake: (() => void) | undefined;
  request.on("response", () => (isOver = true));
  // Node.js does not call back the pending writes of a request that was destroyed before it had a socket.
  request.on("close", () => {
    isOver = true;
    wake?.();
  });
  let sent = 0;
  for await (const chunk of body.read()) {
    for (let start = 0; start < chunk.length; start += WRITE_BYTES) {
      const slice = chunk.subarray(start, start + WRITE_BYTES);
      if (!isOver) await new Promise<void>((resolve) => request.write(slice, (wake = () => resolve())));
      if (request.destroyed || (isOver && sent + slice.length < body.size)) return;
      sent += slice.length;
      if (!isOver) body.onSent(sent);
    }
  }
  request.end();
}

async function nodeGet(url: string, options: HttpRequest, gathering?: Gathering): Promise<Downloaded> {
  const request = { ...options, headers: { ...IDENTITY, ...options.headers } };
  for (let redirects = 0; ; redirects++) {
    const incoming = await nodeRequest(url, request, (outgoing) => outgoing.end());
    const { statusCode: status = 500, headers } = incoming;
    if (status < 300) {
      // The first use of Response would make Node.js load all of fetch.
      const get = (name: string): string | null => headers[name.toLowerCase()]?.toString() ?? null;
      const response = { ok: true, status, type: "basic" as const, headers: { get }, body: null, text: () => readText(incoming) };
      return { response, body: gathering ? gather(incoming, gathering) : incoming };
    }
    if (status >= 400 || !headers.location || redirects === MAX_REDIRECTS) return { response: toResponse(incoming) };
    incoming.resume();
    url = new URL(headers.location, url).href;
  }
}

function toResponse(response: IncomingMessage): Response {
  const status = response.statusCode ?? 500;
  const isEmpty = [204, 205, 304].includes(status);
  if (isEmpty) response.resume();
  return new Response(isEmpty ? null : response, { status, headers: response.headers as Strings });
}

/** Sends a request's header with `Expect: 100-continue`, and calls `writeBody` unless the final response arrives first. */
function writeOnContinue(request: ClientRequest, writeBody: () => void): void {
  let isWaiting = true;
  const stopWaiting = (next?: () => void): void => {
    clearTimeout(timer);
    if (!isWaiting) return;
    isWaiting = false;
    next?.();
  };
  const timer = setTimeout(() => stopWaiting(writeBody), CONTINUE_TIMEOUT_MS);
  request.on("continue", () => stopWaiting(writeBody));
  request.on("error", () => stopWaiting());
  // The connection cannot be reused, because the server still expects the body.
  request.on("response", (response) => stopWaiting(() => response.on("close", () => request.destroy())));
  request.setHeader("expect", "100-continue");
  request.flushHeaders();
}
