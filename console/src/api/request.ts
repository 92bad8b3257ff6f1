// Sends requests to the HTTP API, and converts every failure to an ApiError.
import { setServerTime } from "../lib/format";
import { identity, token } from "../lib/session";
import { notify } from "../lib/toasts";
import type { ErrorBody } from "./types";

const timeoutMs = 30_000;

export class ApiError extends Error {
  /** The status is 0 if no response arrived. */
  constructor(
    readonly status: number,
    message: string,
  ) {
    super(message);
  }

  /** Whether the server, or a proxy in front of it, reported an outage or did not respond. */
  get unavailable() {
    return this.status === 0 || this.status >= 502;
  }
}

export type Query = Record<string, string | number | undefined>;

interface Options {
  query?: Query;
  body?: unknown;
  headers?: Record<string, string>;
  /** Keeps each integer that JavaScript would round as raw JSON, which only JSON.stringify can read. */
  exact?: boolean;
}

/** Encodes the parameters that have a value, with a leading "?" if there are any. */
export function queryString(query: Query = {}): string {
  const given = Object.entries(query).filter(([, value]) => value !== undefined && value !== "");
  return given.length ? `?${new URLSearchParams(given.map(([name, value]) => [name, String(value)]))}` : "";
}

function apiUrl(path: string[], query?: Query): string {
  // The browser would resolve these segments, even percent-encoded, and call another route.
  if (path.some((part) => /^\.{0,2}$/.test(part))) throw new ApiError(400, "A name or ID must not be empty or consist of dots.");
  // The URL is relative to /console/, so that it works under any path prefix.
  return `../v1/${path.map(encodeURIComponent).join("/")}${queryString(query)}`;
}

export async function request<T>(method: string, path: string[], options?: Options): Promise<T> {
  return (await send(method, path, options)).json as T;
}

/** Creates a resource. Returns false if it already existed, which the server accepts without changing it. */
export async function create(path: string[], body: unknown): Promise<boolean> {
  return (await send("PUT", path, { body })).status === 201;
}

async function send(
  method: string,
  path: string[],
  { query, body, headers, exact }: Options = {},
): Promise<{ status: number; json: unknown }> {
  const url = apiUrl(path, query);
  const sentToken = token.value;
  let response: Response;
  let text: string;
  try {
    response = await fetch(url, {
      method,
      headers: {
        // Lets a server without tokens recognize this page behind a proxy that rewrites Host.
        "X-Requested-With": "spillway-console",
        ...(sentToken && { Authorization: `Bearer ${sentToken}` }),
        ...(body !== undefined && { "Content-Type": "application/json" }),
        ...headers,
      },
      body: JSON.stringify(body),
      cache: "no-store",
      signal: AbortSignal.timeout(timeoutMs),
    });
    text = await response.text();
  } catch {
    const outcome = method === "GET" ? "" : " The action may or may not have taken effect.";
    throw new ApiError(0, `The server did not respond.${outcome}`);
  }
  setServerTime(Date.parse(response.headers.get("Date") ?? ""));
  if (response.status === 401 && sentToken === token.value) identity.set(null);

  const json = parseResponse(text, exact);
  if (response.status === 413 && !json?.error) {
    throw new ApiError(413, "A proxy refused the request as too large. Raise its limit (client_max_body_size in nginx).");
  }
  // The advice to use PATCH is for programs.
  const message = json?.error?.message.replace(/; use PATCH.*/s, "");
  if (!response.ok) throw new ApiError(response.status, message ?? `The server responded with status ${response.status}.`);
  if (!json) throw new ApiError(502, "The response is not from a Spillway server. If a proxy asks you to sign in, reload the page.");
  const warning = response.headers.get("Spillway-Warning");
  if (warning && method !== "GET") notify(warning, "warning");
  return { status: response.status, json };
}

/** Message bodies are strings inside the response, so parsing it leaves them unchanged. */
function parseResponse(text: string, exact = false): { error?: ErrorBody } | undefined {
  try {
    return text ? JSON.parse(text, exact ? keepLargeInteger : undefined) : {};
  } catch {
    return undefined;
  }
}

function keepLargeInteger(_: string, value: unknown, context?: { source?: string }) {
  return Number.isInteger(value) && !Number.isSafeInteger(value) && context?.source ? JSON.rawJSON(context.source) : value;
}
