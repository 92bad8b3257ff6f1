// A handler as a Lambda function.
import { startJob } from "./async-job.js";
import { toError } from "./errors.js";
import { type Cutoff, Target, TRIGGER_OPTIONS, type TriggerOptions } from "./trigger.js";
import { handleBatch } from "./trigger-batch.js";
import { parseEvent } from "./trigger-event.js";
import type { BatchResponse } from "./trigger-response.js";
import { MAX_TIMER } from "./waiting.js";

// The bounds of the seconds before a function's deadline at which its handler is cancelled.
const MIN_RESERVE = 1;
const MAX_RESERVE = 5;

/** The part of Lambda's context that is used. */
export type LambdaContext = { getRemainingTimeInMillis(): number };

/**
 * Returns the handler of a Lambda function for a trigger of either mode. `T` is the type of `message.json()`.
 * An invocation fails only if its event is not from Spillway, or if a job could not be started or settled.
 * It lasts as long as its handlers, so one that ignores `message.signal` ends with the function's timeout.
 */
export function lambdaHandler<T = unknown>(options: TriggerOptions<T>): (event: unknown, context?: LambdaContext) => Promise<BatchResponse> {
  const target = new Target("lambdaHandler", options, TRIGGER_OPTIONS);
  return async (event, context) => {
    const parsed = parseEvent(event);
    const remaining = (context?.getRemainingTimeInMillis?.() ?? Infinity) / 1000;
    // The reserve has to cover the handler's return and a release.
    const reserve = Math.min(Math.max(remaining / 10, MIN_RESERVE), MAX_RESERVE, remaining / 2);
    const deadline = new AbortController();
    const timedOut = (): void => deadline.abort(toError({ code: "handler_timeout", message: "the function was about to exceed its timeout" }));
    const timer = remaining <= MAX_TIMER ? setTimeout(timedOut, 1000 * (remaining - reserve)) : undefined;
    const abandoned: Promise<unknown>[] = [];
    const cutoff: Cutoff = { signal: deadline.signal, grace: reserve / 4, onAbandoned: (ended) => abandoned.push(ended) };
    try {
      if ("batch" in parsed) return await handleBatch(target, parsed.batch, cutoff);
      const job = await startJob(target, parsed.job, remaining - reserve);
      const error = await job?.run(cutoff);
      if (error) throw error;
      return { batchItemFailures: [] };
    } finally {
      clearTimeout(timer);
      // Lambda would resume these handlers during the next invocation. If they last until the timeout, it ends the process instead.
      await Promise.allSettled(abandoned);
    }
  };
}
