// What the error of a handler means for its message.
import { describeError } from "./errors.js";
import { platform } from "./platform.js";
import type { SubscriptionSettings } from "./schemas.js";
import { maskSecrets } from "./secrets.js";

const MAX_BACKOFF = 600;
/** The number of delays among which jitter chooses, as in the other SDKs. */
const JITTER_STEPS = 16;
const MAX_REASON_BYTES = 256;
/** Tells the server's diagnosis that the message has not failed. */
export const REASON_POSTPONED = "postponed by the handler";
/** The server reports a message that keeps being released with this reason. */
export const REASON_INTERRUPTED = "interrupted by a stop";

/** A handler throws this to have the message redelivered in `after` seconds, overriding the backoff. The limit is 366 days. */
export class Retry extends Error {
  constructor(readonly after: number) {
    super(`retry after ${after} s`);
  }
}

/** A handler throws this to have the message redelivered in `after` seconds, without using up an attempt. The limit is 366 days. */
export class Postpone extends Error {
  constructor(readonly after: number) {
    super(`postponed by ${after} s`);
    if (!Number.isFinite(after)) throw new TypeError("the delay of Postpone must be a finite number of seconds");
  }
}

/** A handler throws this to move the message to the dead-letter topic immediately. Without such a topic, it is retried. */
export class DeadLetter extends Error {}

/** A stop has cancelled the handler after its `drain_timeout`. That is not a failure of the message. */
export class StoppedError extends Error {}

/** A trouble of the worker, which says nothing about the message. That returns after `delay` seconds without using up an attempt. */
export class GiveBack extends Error {
  constructor(cause: unknown, readonly delay: number) {
    super("the message is given back", { cause });
  }
}

export type Backoff = Pick<SubscriptionSettings, "backoff" | "backoff_jitter">;

/** How a consumer releases a message. */
export interface Decision {
  action: "retry" | "postpone" | "dead_letter";
  reason: string;
  /** The delay that the handler has asked for. */
  delay?: number;
  /** The delay if the handler has chosen none, or the server refuses its choice. Without it, the subscription's backoff applies. */
  backoff?: number;
}

export const isDecision = (error: unknown): error is Retry | DeadLetter => error instanceof Retry || error instanceof DeadLetter;

/** Returns whether a handler has asked for its message's outcome. */
export const isRequest = (error: unknown): boolean => isDecision(error) || error instanceof Postpone;

/** Returns whether the error of a handler sends its message to the dead-letter topic. A postponement uses up no attempt. */
export function becomesDeadLetter(error: unknown, isLastCountedAttempt = false): boolean {
  return error instanceof DeadLetter || (isLastCountedAttempt && !(error instanceof Postpone));
}

/** Decides what happens to a message whose handler has thrown. Without the subscription's `settings`, there is no default backoff. */
export function decide(error: unknown, attempt: number, settings: Backoff | undefined, options: { default_backoff?: boolean }): Decision {
  if (error instanceof Postpone) {
    return { action: "postpone", reason: REASON_POSTPONED, delay: Math.max(error.after, 0) }; // a due time may just have passed
  }
  const reason = toReason(isDecision(error) ? error.message : describeError(error));
  const useDefault = settings?.backoff.length === 0 && (options.default_backoff ?? true);
  const reduction = ((settings?.backoff_jitter ?? 0) * Math.floor(Math.random() * JITTER_STEPS)) / JITTER_STEPS;
  const backoff = useDefault ? Math.min(2 ** (attempt - 1), MAX_BACKOFF) * (1 - reduction) : undefined;
  if (error instanceof Retry && !Number.isNaN(Number(error.after))) {
    // JSON would turn Infinity into null, which the server would accept as no delay.
    return { action: "retry", reason, delay: Math.min(error.after, Number.MAX_VALUE), backoff };
  }
  return { action: error instanceof DeadLetter ? "dead_letter" : "retry", reason, backoff };
}

/** Masks the secrets in a text, and shortens it to the server's limit. */
export function toReason(text: string): string {
  // In streaming mode, the decoder omits a character that is cut off.
  return new TextDecoder().decode(platform.fromText(maskSecrets(text)).subarray(0, MAX_REASON_BYTES), { stream: true });
}
