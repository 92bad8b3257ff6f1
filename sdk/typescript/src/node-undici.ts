// The entry point that Node.js itself loads. It adds undici, whose `request` takes much less CPU time than fetch for a small request.
//
// Bundlers get node.ts, because an ES bundle cannot include undici without a shim for `require`. Jest gets node-require.ts, because
// undici would run inside its sandbox, where it misses the mocks of a setup file and is subject to fake timers.
import { promisify } from "node:util";
import { unzip } from "node:zlib";
import { type Dispatcher, getGlobalDispatcher, Headers, request as undiciRequest } from "undici";
import { IDENTITY, isFetchReplaced, SMALL_BODY_BYTES } from "./node-platform.js";
import { type ApiResponse, type HttpRequest, platform, type Strings } from "./platform.js";

export * from "./node-require.js";

/** A firewall may reject a request without these headers, which fetch adds too. */
const DEFAULT_HEADERS = { ...IDENTITY, accept: "*/*", "user-agent": "node" };

const originalDispatcher = getGlobalDispatcher();
platform.isDispatcherReplaced = () => getGlobalDispatcher() !== originalDispatcher;

platform.call = (url, request) => {
  const isSmall = (request.method === "GET" || request.method === "POST") && (request.body?.length ?? 0) <= SMALL_BODY_BYTES;
  return isSmall && !request.fetch && !request.ca && !isFetchReplaced() ? dispatch(url, request) : platform.fetch(url, request);
};

/** Sends a request through the global dispatcher, and follows no redirects. */
async function dispatch(url: string, { method, headers: own, body, signal }: HttpRequest): Promise<ApiResponse> {
  const headers: Strings = { ...DEFAULT_HEADERS, ...Object.fromEntries(new Headers(own)) };
  delete headers.host; // fetch ignores it too
  const response = await undiciRequest(url, { method, headers, body, signal });
  const status = response.statusCode;
  const get = (name: string): string | null => response.headers[name.toLowerCase()]?.toString() ?? null;
  return { ok: status < 300, status, type: "basic", headers: { get }, text: () => readText(response) };
}

/** A proxy may have compressed the body, although the request asked for no compression. */
async function readText({ headers, body }: Dispatcher.ResponseData): Promise<string> {
  const encoding = headers["content-encoding"] ?? "identity";
  if (encoding === "identity") return body.text();
  const compressed = await body.arrayBuffer();
  const refuse = (error: unknown): never => {
    throw new Error(`cannot decode a response with the Content-Encoding ${encoding}: ${error}`);
  };
  return new TextDecoder().decode(await promisify(unzip)(compressed).catch(refuse));
}
