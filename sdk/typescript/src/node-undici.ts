// The entry point that Node.js itself loads. It adds undici, which takes much less CPU time than fetch for a small request.
//
// Bundlers get node.ts, because an ES bundle cannot include undici without a shim for `require`. Jest gets node-require.ts, because
// undici would run inside its sandbox, where it misses the mocks of a setup file and is subject to fake timers.
import { promisify } from "node:util";
import { unzip } from "node:zlib";
import { type Dispatcher, getGlobalDispatcher } from "undici";
import { IDENTITY, isFetchReplaced, SMALL_BODY_BYTES } from "./node-platform.js";
import { type ApiResponse, type HttpRequest, platform, type Strings } from "./platform.js";

export * from "./node-require.js";

/** A firewall may reject a request without these headers, which fetch adds too. */
const DEFAULT_HEADERS = { ...IDENTITY, accept: "*/*", "user-agent": "node" };

const decoder = new TextDecoder();
const originalDispatcher = getGlobalDispatcher();
platform.isDispatcherReplaced = () => getGlobalDispatcher() !== originalDispatcher;

platform.call = (url, request) => {
  const isSmall = (request.method === "GET" || request.method === "POST") && (request.body?.length ?? 0) <= SMALL_BODY_BYTES;
  return isSmall && !request.fetch && !request.ca && !isFetchReplaced() ? dispatch(url, request) : platform.fetch(url, request);
};

/** Sends a request through the global dispatcher, and follows no redirects. undici's `request` would add a stream for each response. */
function dispatch(url: string, { method = "GET", headers, body, signal }: HttpRequest): Promise<ApiResponse> {
  return new Promise((resolve, reject) => {
    const { origin, pathname, search } = new URL(url);
    const chunks: Buffer[] = [];
    const { promise: ended, resolve: end } = Promise.withResolvers<Error | void>();
    let started: Dispatcher.DispatchController | undefined;
    const fail = (error: Error): void => {
      reject(error);
      end(error);
    };
    const abort = (): void => {
      fail(signal?.reason);
      started?.abort(signal?.reason);
    };
    signal?.addEventListener("abort", abort); // the signal belongs to this attempt, so the listener need not be removed
    getGlobalDispatcher().dispatch({ origin, path: pathname + search, method, headers: normalize(headers), body }, {
      onRequestStart(controller) {
        started = controller;
        if (signal?.aborted) abort();
      },
      onResponseStart(_controller, status, received) {
        if (status < 200) return;
        const get = (name: string): string | null => received[name.toLowerCase()]?.toString() ?? null;
        const text = (): Promise<string> => ended.then((error) => (error ? Promise.reject(error) : decode(Buffer.concat(chunks), get("content-encoding"))));
        resolve({ ok: status < 300, status, type: "basic", headers: { get }, text });
      },
      onResponseData: (_controller, chunk) => void chunks.push(chunk),
      onResponseEnd: () => end(),
      onResponseError: (_controller, error) => fail(error),
    });
  });
}

/** Returns the headers as fetch would send them. */
function normalize(own: Strings = {}): Strings {
  const headers: Strings = {};
  for (const [given, value] of Object.entries(own)) {
    const name = given.toLowerCase();
    if (name !== "host") headers[name] = (Object.hasOwn(headers, name) ? `${headers[name]}, ` : "") + String(value).trim();
  }
  return { ...DEFAULT_HEADERS, ...headers };
}

/** A proxy may have compressed the body, although the request asked for no compression. */
function decode(body: Buffer, encoding: string | null): string | Promise<string> {
  if (!encoding || encoding === "identity") return decoder.decode(body);
  return promisify(unzip)(body).then((plain) => decoder.decode(plain), (error: unknown) => {
    throw new Error(`cannot decode a response with the Content-Encoding ${encoding}: ${error}`);
  });
}
