// Reading, replacing and cancelling messages that are not due yet.
import type { Connection } from "./connection.js";
import { type Failure, SpillwayError, toError } from "./errors.js";
import { mergeHeaders, MESSAGE_OPTIONS, randomId, reportWarnings, validateOptions } from "./outgoing.js";
import { type Bytes, platform, type Strings } from "./platform.js";
import { retry } from "./retry.js";
import type { ReplaceResult } from "./schemas.js";
import type { Destination } from "./telemetry.js";
import { traceSend } from "./tracing.js";
import { typeTag } from "./validate.js";

/** A message that is not due yet. `T` is the type of its JSON body. */
export interface DelayedMessage<T = unknown> {
  delayed_id: string;
  /** The message's `dedup_id`. */
  name?: string;
  key: Bytes;
  /** It is empty if the body is larger than 8 MiB. */
  body: Bytes;
  size: number;
  headers: Strings;
  created_at: Date;
  /** When the message becomes due. */
  visible_at: Date;
  expires_at?: Date;
  /** Parses the body as JSON. It does not validate the value against `T`. */
  json(): T;
}

export type ReplaceOptions = {
  /** Seconds from now. Without a delay, the topic's default applies, which is normally to deliver at once. */
  delay?: number;
  key?: string | Uint8Array;
  headers?: Strings;
  ttl?: number;
};

type Texts = Partial<Record<"key" | "key_base64" | "body" | "body_base64" | "dedup_id" | "expires_at", string>>;
type Entry = Texts & { delayed_id: string; created_at: string; visible_at: string; size: number; headers?: Strings; error?: Failure };

const decode = (text = "", base64?: string): Bytes => (base64 ? platform.fromBase64(base64) : platform.fromText(text));

function encode(data: string | Uint8Array): string {
  return platform.toBase64(typeof data === "string" ? platform.fromText(data) : Uint8Array.from(data));
}

export function toDelayedMessage<T>(entry: Entry): DelayedMessage<T> {
  if (entry.error) throw toError(entry.error);
  const body = decode(entry.body, entry.body_base64);
  return {
    delayed_id: entry.delayed_id,
    name: entry.dedup_id,
    key: decode(entry.key, entry.key_base64),
    body,
    size: entry.size,
    headers: entry.headers ?? {},
    created_at: new Date(entry.created_at),
    visible_at: new Date(entry.visible_at),
    expires_at: entry.expires_at ? new Date(entry.expires_at) : undefined,
    json: () => JSON.parse(new TextDecoder().decode(body)) as T,
  };
}

export async function replaceNamed(
  to: Destination,
  path: string,
  body: string | Uint8Array,
  options: ReplaceOptions,
): Promise<ReplaceResult> {
  if (typeof body !== "string" && typeTag(body) !== "Uint8Array") {
    throw new TypeError("replaceNamed takes a string or a Uint8Array; use JSON.stringify for other values");
  }
  validateOptions("replaceNamed", options, MESSAGE_OPTIONS);
  const { connection, topic } = to;
  const { key, ...fields } = options;
  const span = traceSend(to, fields.headers ?? {});
  if (span) fields.headers = mergeHeaders(span.headers, fields.headers);
  const text = JSON.stringify({ ...fields, ...(key && { key_base64: encode(key) }), body_base64: encode(body) });
  // Without the key, a retry would schedule the message again if the first attempt's has become due.
  const headers = { "idempotency-key": randomId() };
  try {
    const { json } = await retry(connection.retryFor, (timeout) => connection.send<ReplaceResult>("PUT", path, text, { headers, timeout }));
    span?.end?.(json.id ?? json.delayed_id);
    reportWarnings(connection, topic, json.warnings ?? []);
    return json;
  } catch (error) {
    span?.end?.(undefined, error);
    throw error;
  }
}

/** Cancels a delayed message, and returns whether it was waiting. */
export async function cancel(connection: Connection, path: string): Promise<boolean> {
  // With the key, a retry gets the first attempt's result, and does not cancel a newer message of the same name.
  const headers = { "idempotency-key": randomId() };
  try {
    await retry(connection.retryFor, (timeout) => connection.send("DELETE", path, undefined, { headers, timeout }));
    return true;
  } catch (error) {
    if (error instanceof SpillwayError && ["delayed_not_found", "already_promoted"].includes(error.code)) return false;
    throw error;
  }
}

/** Waits for a request for a named message, and explains the error of a server or gateway that lacks the route. */
export async function callNamed<T>(request: Promise<T>): Promise<T> {
  try {
    return await request;
  } catch (error) {
    if (error instanceof SpillwayError && /^(route_not_found|http_error: status 404)\b/.test(error.message)) {
      error.message += "; the server is too old for named messages, or the endpoint is wrong";
    }
    throw error;
  }
}
