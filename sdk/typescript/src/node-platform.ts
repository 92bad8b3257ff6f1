// What Node.js can do beyond the web APIs.
import { AsyncLocalStorage } from "node:async_hooks";
import { readFileSync } from "node:fs";
import http, { type ClientRequest, type IncomingMessage } from "node:http";
import https from "node:https";
import { createRequire } from "node:module";
import { hostname } from "node:os";
import { pipeline } from "node:stream/promises";
import tls from "node:tls";
import { type Authorities, type HttpRequest, platform, type Strings } from "./platform.js";

/** A body of up to this size is written whole before a proxy can close the connection. */
const SMALL_BODY_BYTES = 32 << 10;
/** How long to wait for the response to `Expect: 100-continue`, which not every server sends. */
const CONTINUE_TIMEOUT_MS = 1000;

/** Replaces the defaults of `platform`. Optional dependencies are resolved from the file `entryPoint`. */
export function useNodePlatform(entryPoint: string): void {
  const webFetch = platform.fetch;
  const send: typeof webFetch = (url, request) => {
    // fetch has no option for certificate authorities, and keeps a streamed request body in memory.
    if (!request.fetch && (request.ca || request.stream)) return nodeFetch(url, request, (request.stream?.size ?? 0) > SMALL_BODY_BYTES);
    // Compressed responses would double the CPU time of receiving, in the client and in the server.
    return webFetch(url, { ...request, headers: { "accept-encoding": "identity", ...request.headers } });
  };
  // A proxy may respond with 413 and close the connection while the body is being written, and Node.js then discards the response.
  // The incomplete request had no effect, so it is repeated, and this time waits for the response first.
  platform.fetch = (url, request) =>
    send(url, request).catch((error: unknown) => {
      if (request.fetch || (request.body?.length ?? 0) <= SMALL_BODY_BYTES || !isWriteFailure(error)) throw error;
      return nodeFetch(url, request, true);
    });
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
  platform.loadOpenTelemetry = () => {
    try {
      return createRequire(entryPoint)("@opentelemetry/api");
    } catch {
      return undefined; // it is an optional dependency
    }
  };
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

/** Returns the authorities that Node.js trusts by default. Only since version 22.15 can it list them itself. */
function defaultAuthorities(): readonly string[] {
  const { getCACertificates } = tls as { getCACertificates?: () => string[] };
  if (getCACertificates) return getCACertificates();
  try {
    return [...tls.rootCertificates, readFileSync(process.env.NODE_EXTRA_CA_CERTS ?? "", "utf8")];
  } catch {
    return tls.rootCertificates; // the variable is not set, or Node.js has already warned about the file
  }
}

// A secure context is slow to build. Each has its own agent, because a shared agent would reuse connections across contexts.
const agents = new Map<string, https.Agent>();

/** Returns an agent that trusts `ca` in addition to the default authorities, which presigned URLs of a public store need. */
function agentTrusting(ca: Authorities): https.Agent {
  const pem = typeof ca === "string" ? ca : Buffer.from(ca).toString();
  let agent = agents.get(pem);
  if (!agent) {
    const secureContext = tls.createSecureContext({ ca: [...defaultAuthorities(), pem] });
    agents.set(pem, (agent = new https.Agent({ ...https.globalAgent.options, secureContext })));
  }
  return agent;
}

/** Sends a request over a kept-alive connection, and follows no redirects. With `askFirst`, the server can refuse the body unsent. */
async function nodeFetch(url: string, { method, headers, body, stream, signal, ca }: HttpRequest, askFirst: boolean): Promise<Response> {
  const response = await new Promise<IncomingMessage>((resolve, reject) => {
    const isSecure = new URL(url).protocol === "https:";
    const options = { method, headers, signal, agent: isSecure && ca ? agentTrusting(ca) : undefined };
    const request = (isSecure ? https : http).request(url, options, resolve).on("error", reject);
    if (stream || askFirst) request.setHeader("content-length", stream?.size ?? Buffer.byteLength(body ?? ""));
    const writeBody = (): void => void (stream ? pipeline(stream.chunks, request).catch(reject) : request.end(body));
    if (askFirst) writeOnContinue(request, writeBody);
    else writeBody();
  });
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
