// How requests travel in Node.js, Bun and Deno: those to the API through `fetch`, and transfers through node:http.
import { IDENTITY, nodeFetch, nodeGet, nodePut, SMALL_BODY_BYTES } from "./node-http.js";
import { type HttpRequest, type Transport, webTransport } from "./platform.js";

/** How long a proxy gets to refuse a request by its header. */
const REFUSAL_WAIT_MS = 1000;

/** The members of undici's Dispatcher that are used here. Importing undici would break ES bundles, and replace Node's own copy. */
type Dispatch = (options: object, handler: unknown) => boolean;
type Dispatcher = { dispatch: Dispatch; isMockActive?: boolean };

/** Returns what undici's `setGlobalDispatcher` has set, through the key that undici documents. Bun, Deno and Jest have none. */
const globalDispatcher = (): Dispatcher | undefined => Reflect.get(globalThis, Symbol.for("undici.globalDispatcher.2"));

globalThis.Response?.error(); // Node.js creates its default dispatcher at the first use of the Fetch API
const originalDispatcher = globalDispatcher();
const originalFetch = globalThis.fetch;

const deno = (globalThis as { Deno?: { createHttpClient(options: object): object } }).Deno;
let denoClient: object | undefined;

/**
 * Returns the options that keep the runtime's own `fetch` on HTTP/1.1. There, an aborted request closes its connection. With HTTP/2,
 * the retries of a request that has timed out would go over the same dead connection, for minutes.
 */
function http1Options(request: HttpRequest): object {
  // The application's function may choose a dispatcher of its own, such as a proxy, which these options could override.
  if ((request.fetch ?? globalThis.fetch) !== originalFetch) return {};
  if (deno) return { client: (denoClient ??= deno.createHttpClient({ http2: false })) };
  const dispatcher = globalDispatcher();
  if (!dispatcher) return {};
  const dispatch: Dispatch = (options, handler) => dispatcher.dispatch({ ...options, allowH2: false }, handler);
  return { dispatcher: { dispatch, isMockActive: dispatcher.isMockActive } };
}

function send(url: string, request: HttpRequest): Promise<Response> {
  const headers = { ...IDENTITY, ...request.headers };
  return request.ca ? nodeFetch(url, { ...request, headers }) : webTransport.fetch(url, { ...request, ...http1Options(request), headers });
}

/** Returns the same request with a pause after the first byte of its body, in which a response can arrive. */
function withPause(request: HttpRequest, text: string): HttpRequest {
  const bytes = Buffer.from(text);
  const body = new ReadableStream<Uint8Array>({
    async start(controller) {
      controller.enqueue(bytes.subarray(0, 1));
      await new Promise((resolve) => setTimeout(resolve, REFUSAL_WAIT_MS).unref());
      controller.enqueue(bytes.subarray(1));
      controller.close();
    },
  });
  return { ...request, body, duplex: "half", headers: { ...request.headers, "content-length": String(bytes.length) } };
}

/** Returns whether the application has its own fetch or dispatcher, such as a proxy or a mock. Transfers then need it too. */
function usesFetch(request: HttpRequest): boolean {
  if (request.fetch || request.ca) return !request.ca;
  return globalThis.fetch !== originalFetch || globalDispatcher() !== originalDispatcher;
}

export const nodeTransport: Transport = {
  async fetch(url, request) {
    try {
      return await send(url, request);
    } catch (error) {
      // A proxy may respond with 413 and close the connection while the body is being written, and Node.js then discards the
      // response. The incomplete request had no effect.
      const { body } = request;
      const { syscall } = ((error as Error | undefined)?.cause ?? error ?? {}) as NodeJS.ErrnoException;
      if (syscall !== "write" || typeof body !== "string" || body.length <= SMALL_BODY_BYTES) throw error;
      return send(url, withPause(request, body));
    }
  },
  put(url, request, body) {
    const isForFetch = request.fetch || (usesFetch(request) && body.whole instanceof Uint8Array);
    return isForFetch ? webTransport.put(url, { ...request, ...http1Options(request) }, body) : nodePut(url, request, body);
  },
  async get(url, request, gathering) {
    if (!usesFetch(request)) return nodeGet(url, request, gathering);
    const response = await send(url, request);
    if (request.fetch || (response.headers.get("Content-Encoding") ?? "identity") === "identity") return { response };
    await response.body?.cancel();
    return nodeGet(url, request, gathering);
  },
};
