// Handling the event of a synchronous trigger, whose response tells the dispatcher the outcome of each message.
import type { Progress } from "./job-watch.js";
import { INLINE_BYTES } from "./outgoing.js";
import { Attempt, type Cutoff, NO_ADDRESS, type Target } from "./trigger.js";
import type { TriggerRecord } from "./trigger-event.js";
import { type BatchResponse, ResponseBuilder } from "./trigger-response.js";
import { waitAtMost } from "./waiting.js";

/** How many seconds a report of progress that is in flight may delay the response, which has the newer value. */
const PROGRESS_PERIOD = 5;

/** Handles the records one after another. */
export async function handleBatch<T>(target: Target<T>, batch: TriggerRecord[], cutoff: Cutoff): Promise<BatchResponse> {
  const response = new ResponseBuilder();
  const failedKeys = new Set<string>();
  const conclusions: (Promise<void> | void)[] = [];
  const progress = new Map<string, Progress>();
  // A small result is uploaded too, once the response has no room for its base64.
  const inlineBytes = (): number => Math.min((response.roomForResults * 3) / 4, INLINE_BYTES);
  const policy = { inlineBytes, noAddress: target.hasAddress ? undefined : NO_ADDRESS };
  // All are watched from the start, so that a job that is cancelled while it waits for its turn does not run.
  const attempts = batch.map((record) => new Attempt(target, record, PROGRESS_PERIOD, policy));
  for (const [i, { entry, orderingKey }] of batch.entries()) {
    const attempt = attempts[i]!;
    const { claim, claims } = attempt;
    if (cutoff.signal.aborted || (orderingKey && failedKeys.has(orderingKey))) {
      claims.watch.remove(claim);
      response.addFailure(entry.id);
      if (cutoff.signal.aborted) response.addRelease(entry, { delay: 0, count_delivery: false }); // it has had no attempt
      continue;
    }
    const failure = await attempt.run(cutoff);
    const unstored = claims.watch.conclude(claim);
    if (unstored) progress.set(entry.id, unstored);
    claims.watch.remove(claim);
    if (!failure && claim.result) response.addResult(entry.id, claim.result);
    if (!failure || claim.cancellation.isJobCancelled) continue;
    response.addFailure(entry.id);
    if (orderingKey) failedKeys.add(orderingKey);
    const conclude = (): void => response.addRelease(entry, attempt.conclude(failure.error));
    conclusions.push(attempt.graceFor(failure.error)?.then(conclude) ?? conclude());
  }
  const sending = Promise.all(Array.from(progress.values(), (state) => state.sending));
  await Promise.all([...conclusions, waitAtMost(cutoff.signal.aborted ? cutoff.grace : PROGRESS_PERIOD, sending)]);
  for (const [id, { unsent }] of progress) if (unsent) response.addProgress(id, JSON.parse(unsent));
  return response.build();
}
