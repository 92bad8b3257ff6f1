// Cancelling a handler, and the waits that it has begun.
import { toError } from "./errors.js";
import { platform } from "./platform.js";

/** Cancels one attempt. It creates its AbortSignal only on demand, because that costs more than handling a small message. */
export class Cancellation {
  reason?: Error;
  /** The `performance.now()` from which the handler has only a grace period to return. The cancel of its job sets no such limit. */
  cancelledAt = Infinity;
  /** Is called when that period begins. */
  onCancelled?: () => void;
  /** Whether the job itself was cancelled. It then ends with a plain ack, whatever its handler does. */
  isJobCancelled = false;
  /** Whether the application has read the signal, or has had a download or a wait fail because of the cancellation. */
  isObserved = false;
  hasHandlerEnded = false;
  #isOnlyClaimLost = false;
  #controller?: AbortController;

  /**
   * The error with which the attempt fails even if the handler returns normally. A handler that cannot have noticed the loss of
   * its claim has done all its work, so its result stands.
   */
  get failure(): Error | undefined {
    return this.#isOnlyClaimLost && !this.isObserved ? undefined : this.reason;
  }

  get signal(): AbortSignal {
    this.#controller ??= new AbortController();
    if (this.reason) this.#controller.abort(this.reason);
    return this.#controller.signal;
  }

  /** Cancels because a consumer has lost the claim. */
  loseClaim(reason: Error): void {
    if (this.cancelledAt < Infinity) return;
    this.cancel(reason);
    this.#isOnlyClaimLost = !this.isJobCancelled;
  }

  cancel(reason: Error): void {
    this.#abort(reason);
    if (this.cancelledAt < Infinity) return;
    this.cancelledAt = performance.now();
    this.onCancelled?.();
  }

  /** Cancels because the job was cancelled. */
  cancelJob(reason: Error): void {
    this.isJobCancelled = true;
    this.#abort(reason);
  }

  #abort(reason: Error): void {
    this.#isOnlyClaimLost = false;
    if (this.reason) return;
    this.reason = reason;
    this.#controller?.abort(this.reason);
  }
}

/** Makes the waits that `handle` begins end with its cancellation. */
export function runCancellable<T>(cancellation: Cancellation, handle: () => T): T {
  return platform.cancellation ? platform.cancellation.run(cancellation, handle) : handle();
}

/**
 * Calls `wait` with a signal that also aborts when the calling handler is cancelled. The error is not the cancellation's own reason,
 * because a JobCancelledError would seem to be about the awaited job.
 */
export async function endingWithHandler<T>(signal: AbortSignal | undefined, wait: (signal?: AbortSignal) => Promise<T>): Promise<T> {
  const cancellation = platform.cancellation?.getStore() as Cancellation | undefined;
  // A timer or a connection keeps the context of the handler that has created it.
  if (!cancellation || cancellation.hasHandlerEnded) return wait(signal);
  try {
    return await wait(signal ? AbortSignal.any([signal, cancellation.signal]) : cancellation.signal);
  } catch (cause) {
    if (!cancellation.reason || cause !== cancellation.reason) throw cause;
    cancellation.isObserved = true;
    throw Object.assign(toError({ code: "handler_cancelled", message: "the wait has ended, because its own handler was cancelled" }), { cause });
  }
}
