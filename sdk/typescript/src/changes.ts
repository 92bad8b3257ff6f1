// Requests for which a retry can act differently, or get another response, if an earlier attempt has taken effect.
import type { Connection } from "./connection.js";
import { mayHaveTakenEffect, NotFoundError, toError } from "./errors.js";
import { encodeJson } from "./json.js";
import type { Json } from "./platform.js";
import { canRetry, retry } from "./retry.js";
import type { Position } from "./schemas.js";
import { typeTag } from "./validate.js";

/** The largest assumed error of the estimate of the server's time. */
const CLOCK_SLACK_MS = 60_000;

/**
 * Sends a change, and throws `outcome_unknown` instead of an error that its own earlier attempt may have caused.
 * Unless the change is idempotent, it is retried only while no attempt can have taken effect.
 */
export function change<T>(connection: Connection, method: string, path: string, body?: Json, { idempotent = true } = {}): Promise<T> {
  const text = body && encodeJson(body);
  let uncertain = false;
  return retry(connection.retryFor, async (timeout) => {
    try {
      return (await connection.send<T>(method, path, text, { timeout })).json;
    } catch (cause) {
      uncertain ||= mayHaveTakenEffect(cause);
      if (!uncertain || (idempotent && canRetry(cause))) throw cause;
      const message = `${method} ${path} may have taken effect, so check the current state before you repeat it: ${cause}`;
      throw Object.assign(toError({ code: "outcome_unknown", message }), { cause });
    }
  });
}

/** Deletes a resource. That it is missing is no error if an earlier attempt may have deleted it. */
export function remove(connection: Connection, path: string): Promise<void> {
  let uncertain = false;
  return retry(connection.retryFor, async (timeout) => {
    try {
      await connection.send("DELETE", path, undefined, { timeout });
    } catch (error) {
      const isMissing = error instanceof NotFoundError && !["route_not_found", "http_error"].includes(error.code);
      if (isMissing && uncertain) return;
      uncertain ||= mayHaveTakenEffect(error);
      throw error;
    }
  });
}

/** Returns whether a position stays in its place when more messages are sent, unlike "latest" and future times. */
export function isFixed(connection: Connection, position: Position): boolean {
  const value: unknown = typeTag(position) === "Date" ? (position as Date).toJSON() : position;
  if (typeof value !== "string" || /^(earliest|\w{16}-\d+)$/.test(value)) return true;
  return Date.parse(value) < Date.now() + connection.clockOffset - CLOCK_SLACK_MS;
}
