// One attempt of an HTTP request, with its failures as SpillwayErrors.
import { type Failure, markUnsent, type SpillwayError, toError } from "./errors.js";
import { type ApiResponse, type HttpRequest, type Json, platform, type Strings } from "./platform.js";

/** Seconds to wait for a response. It covers the longest long poll. */
export const TIMEOUT = 40;
/** Requests a subscription without its status, so that the server does not count the backlog. */
export const SETTINGS_MEDIA_TYPE = "application/vnd.spillway.settings+json";
const MIN_BYTES_PER_SECOND = 100_000;
const LATE_TIMER_MS = 100;
const LATE_TIMER_GRACE_MS = 1000;

const HTTP_TOKEN = /^[\w!#$%&'*+.^`|~-]+$/;
const HEADER_VALUE = /^[\t\x20-\x7e\x80-\xff]*$/;
/** With these codes, Node.js rejects a request before sending it, for example for the header Transfer-Encoding. */
const MALFORMED_CODES = /^UND_ERR_(INVALID_ARG|NOT_SUPPORTED)$/;
/** With these codes, Node.js has not connected. A browser does not say why a request has failed. */
const CONNECT_CODES = /^(ECONNREFUSED|ENOTFOUND|EAI_AGAIN|UND_ERR_CONNECT_TIMEOUT)$/;
const CERTIFICATE_CODES = /CERT|^UNABLE_TO_VERIFY_LEAF_SIGNATURE$|^INVALID_(CA|PURPOSE)$|^HOSTNAME_MISMATCH$/;
const TOO_LARGE_ADVICE =
  ": a proxy or gateway refused the request as too large; raise its limit on request bodies (client_max_body_size in nginx)";

export type Exchange = { response: ApiResponse; text: string };

/** Returns the scheme, host and port of a URL. The rest of it may contain credentials. */
export const origin = (url: string): string => url.replace(/^(\w+:\/\/)(?:[^/]*@)?([^/?#]*).*/s, "$1$2");

/** Throws the SpillwayError for a failure of the network or of TLS. `server` is the address that was tried. */
export function throwNoResponse(error: unknown, server?: string): never {
  const cause = (error as Error).cause ?? error;
  const code = String((cause as { code?: unknown }).code);
  if (MALFORMED_CODES.test(code)) throw new TypeError(`the request is malformed: ${cause}`);
  if (CERTIFICATE_CODES.test(code)) {
    throw toError({ code: "bad_certificate", message: `${cause}; the option ca_file sets a private certificate authority` });
  }
  const failure = toError({ code: "no_answer", message: server ? `${cause} (${server})` : String(cause), retryable: true });
  throw CONNECT_CODES.test(code) || (cause as { syscall?: unknown }).syscall === "connect" ? markUnsent(failure) : failure;
}

/** Sends a request once, and reads its response. The time for transferring the bodies is added to `timeout`. */
export async function exchange(url: string, request: HttpRequest & { body?: string }, timeout = TIMEOUT): Promise<Exchange> {
  const size = request.body?.length ?? 0;
  const controller = new AbortController();
  let cancelTimeout = abortAfter(timeout + size / MIN_BYTES_PER_SECOND, controller);
  const abort = (): void => controller.abort();
  request.signal?.addEventListener("abort", abort);
  try {
    request.signal?.throwIfAborted();
    const response = await platform.fetch(url, { ...request, signal: controller.signal });
    // A proxy may reset the connection after it has sent an error status.
    if (!response.ok) return { response, text: await response.text().catch(() => "") };
    cancelTimeout();
    const length = Number(response.headers.get("Content-Length"));
    cancelTimeout = abortAfter(length ? Math.min(timeout + length / MIN_BYTES_PER_SECOND, TIMEOUT) : TIMEOUT, controller);
    return { response, text: await response.text() };
  } catch (error) {
    request.signal?.throwIfAborted();
    return throwNoResponse(error, origin(url));
  } finally {
    request.signal?.removeEventListener("abort", abort);
    cancelTimeout();
  }
}

/** Starts a timeout, and returns a function that cancels it. AbortSignal.timeout cannot be cancelled, and would retain the request. */
export function abortAfter(seconds: number, controller: AbortController, reason = "the request timed out"): () => void {
  const dueAt = performance.now() + 1000 * seconds;
  const abort = (): void => controller.abort(new Error(reason));
  let timer = setTimeout(() => {
    // After the event loop was blocked, timers run before the response that has arrived meanwhile is read.
    if (performance.now() - dueAt > LATE_TIMER_MS) timer = setTimeout(abort, LATE_TIMER_GRACE_MS);
    else abort();
  }, 1000 * seconds);
  return () => clearTimeout(timer);
}

/** Throws a TypeError for a request that fetch would reject. The error of fetch would look like an outage, and quote secrets. */
export function validateRequest(method: string, headers: Strings, body?: string): void {
  if (!HTTP_TOKEN.test(method) || /^(CONNECT|TRAC[EK])$/i.test(method)) throw new TypeError("the HTTP method is invalid");
  if (body && /^(GET|HEAD)$/i.test(method)) throw new TypeError(`a ${method} request cannot have a body`);
  for (const [name, value] of Object.entries(headers)) {
    if (!HTTP_TOKEN.test(name)) throw new TypeError("the name of a request header has an invalid character");
    if (!HEADER_VALUE.test(String(value).trim())) throw new TypeError(`the request header ${name} has an invalid character`);
  }
}

/** Returns where a response redirects to, or nothing if it is no redirect. It throws if following would change the request. */
export function redirectTarget(response: ApiResponse, method: string, url: string, hasCredentials: boolean): string | undefined {
  const { status, type, headers } = response;
  if (type === "opaqueredirect") throw redirectError(url, "an address that the browser hides");
  const location = headers.get("Location");
  if (![301, 302, 303, 307, 308].includes(status) || !location) return undefined;
  const target = parseUrl(location, url);
  if (!target) throw redirectError(url, "an invalid address");
  const resource = target.origin + target.pathname; // the other parts may contain credentials
  const changesMethod = status < 307 && method !== "GET";
  const leaksCredentials = hasCredentials && target.origin !== new URL(url).origin;
  if (changesMethod || leaksCredentials) throw redirectError(url, resource);
  return resource + target.search;
}

function redirectError(url: string, target: string): SpillwayError {
  return toError({ code: "http_error", message: `${origin(url)} redirects to ${target}; use the final address as the endpoint` });
}

/** Returns nothing for an invalid URL. The error of the URL constructor would quote a password. */
export function parseUrl(url: string, base?: string): URL | undefined {
  try {
    return new URL(url, base);
  } catch {
    return undefined;
  }
}

/** Returns the JSON object in a response's body, or nothing for other content such as a proxy's page. */
export function parseObject(text: string): Json | undefined {
  try {
    const json: unknown = JSON.parse(text);
    return typeof json === "object" && json !== null ? (json as Json) : undefined;
  } catch {
    return undefined;
  }
}

/** Without a length, JSON may end where its connection does, and the runtime cannot tell whether it is complete. */
export const mayBeCutOff = ({ status, headers }: ApiResponse): boolean =>
  status !== 204 && headers.get("Content-Length") === null && /json/i.test(headers.get("Content-Type") ?? "");

/** Returns the error that an unsuccessful response stands for. `request` names the server and the resource. */
export function responseError({ status, headers }: ApiResponse, text: string, request?: string, hasCredentials = true): SpillwayError {
  const json = parseObject(text);
  const failure = isApiFailure(json?.error) ? json.error : gatewayError(status, json?.message ?? json?.Message);
  // The server's message says neither which resource is missing nor which address is unavailable.
  if (request && (status === 404 || failure.retryable)) failure.message += ` (${request})`;
  if (status === 401 && !hasCredentials) failure.message += "; the client has no credentials: set the option `token`";
  return toError(failure, status, Number(headers.get("Retry-After")) || 0);
}

/** Some gateways also respond with `error.code`, but with a number or a capitalized name. */
function isApiFailure(error: unknown): error is Failure {
  const code = (error as Partial<Failure> | undefined)?.code;
  return typeof code === "string" && /^[a-z][a-z\d_]*$/.test(code);
}

/** Describes a response that lacks the API's error format, with the message of API Gateway or Lambda if any. */
function gatewayError(status: number, text: unknown): Failure {
  // Only the first line is safe to show: after it, AWS may quote the request with its session token.
  const quoted = typeof text === "string" ? `: ${text.slice(0, 300).split("\n")[0]}` : "";
  const advice = status === 413 ? TOO_LARGE_ADVICE : "";
  return { code: "http_error", message: `status ${status}${quoted}${advice}`, retryable: status === 408 || status === 429 || status >= 500 };
}
