// Handling the event of a synchronous trigger, whose response tells the dispatcher which messages have failed.
import { toError } from "./errors.js";
import { isDecision, Postpone } from "./outcomes.js";
import { INLINE_BYTES } from "./outgoing.js";
import type { Strings } from "./platform.js";
import type { EncodedResult } from "./result.js";
import { REQUEST_BYTES } from "./result-acks.js";
import { Attempt, type Cutoff, NO_ADDRESS, type Target } from "./trigger.js";
import type { TriggerRecord } from "./trigger-event.js";
import { waitAtMost } from "./waiting.js";

/** How many seconds the last progress, and then the releases, of a batch may delay its response. A message whose release is missing has simply failed. */
const RELEASE_PERIOD = 5;

/** The response to a synchronous trigger. The messages that it does not list as failures are acknowledged. */
export type BatchResponse = { batchItemFailures: { itemIdentifier: string }[]; spillwayResults?: BatchResult[] };

type BatchResult = { itemIdentifier: string; bodyBase64?: string; object?: string; headers?: Strings };

/** A handler has thrown Retry, Postpone or DeadLetter, which a response cannot express. */
type Release<T> = { attempt: Attempt<T>; error: unknown };

/** Handles the records one after another. */
export async function handleBatch<T>(target: Target<T>, batch: TriggerRecord[], cutoff: Cutoff): Promise<BatchResponse> {
  const failed: string[] = [];
  const failedKeys = new Set<string>();
  const releases: Release<T>[] = [];
  const results: BatchResult[] = [];
  let room = REQUEST_BYTES;
  // A small result is uploaded too, once the response has no room for its base64.
  const policy = { inlineBytes: () => Math.min((Math.max(room, 0) * 3) / 4, INLINE_BYTES), noAddress: target.hasAddress ? undefined : NO_ADDRESS };
  // All are watched from the start, so that a job that is cancelled while it waits for its turn does not run.
  const attempts = batch.map((record) => new Attempt(target, record, RELEASE_PERIOD, policy));
  const reports: (Promise<void> | undefined)[] = [];
  for (const [i, { entry, orderingKey }] of batch.entries()) {
    const attempt = attempts[i]!;
    const { claim, claims } = attempt;
    if (cutoff.signal.aborted || (orderingKey && failedKeys.has(orderingKey))) {
      claims.watch.remove(claim);
      failed.push(entry.id);
      continue;
    }
    const failure = await attempt.run(cutoff);
    const isAcknowledged = !failure || claim.cancellation.isJobCancelled;
    reports.push(claims.watch.finish([claim], !isAcknowledged));
    if (isAcknowledged) {
      const result = failure ? undefined : claim.result;
      if (result) results.push(toBatchResult(entry.id, result));
      room -= result?.size ?? 0;
      continue;
    }
    failed.push(entry.id);
    if (orderingKey) failedKeys.add(orderingKey);
    const { error } = failure;
    if (isDecision(error) || error instanceof Postpone) releases.push({ attempt, error });
    else attempt.report(error);
  }
  await waitAtMost(cutoff.signal.aborted ? cutoff.grace : RELEASE_PERIOD, Promise.all(reports));
  // The dispatcher extends the batch's claim as a whole, so no message may leave the claim while handlers run.
  if (releases.length > 0) await release(target, releases, cutoff);
  return { batchItemFailures: failed.map((itemIdentifier) => ({ itemIdentifier })), ...(results.length > 0 && { spillwayResults: results }) };
}

function toBatchResult(itemIdentifier: string, { fields: { body_base64, object, headers } }: EncodedResult): BatchResult {
  return { itemIdentifier, ...(object ? { object } : { bodyBase64: body_base64 }), ...(headers && { headers }) };
}

async function release<T>(target: Target<T>, releases: Release<T>[], { signal, grace }: Cutoff): Promise<void> {
  if (!target.hasAddress) {
    target.warnOnce(toError({ code: "no_endpoint", message: `Retry, Postpone and DeadLetter act as plain failures, because ${NO_ADDRESS}` }));
    for (const { attempt, error } of releases) attempt.report(error);
    return;
  }
  const giveUp = (): void => {
    const message = "not all delays and dead letters of a batch could be stored in time; those messages are retried as plain failures";
    target.warn(toError({ code: "unsettled", message }));
    for (const { attempt } of releases) attempt.claims.abort();
  };
  let timer = setTimeout(giveUp, 1000 * RELEASE_PERIOD);
  const hurry = (): void => {
    clearTimeout(timer);
    timer = setTimeout(giveUp, 1000 * grace);
  };
  if (signal.aborted) hurry();
  signal.addEventListener("abort", hurry);
  // In turn, because the releases of one claim would conflict with each other in the store.
  for (const { attempt, error } of releases) await attempt.release(error);
  signal.removeEventListener("abort", hurry);
  clearTimeout(timer);
}
