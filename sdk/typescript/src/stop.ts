// The stop of a consumer or webhook, after which no failure uses up an attempt.
import { sleep } from "./platform.js";

/** In seconds. A signal to a process group may end a handler's child before the worker's own listener runs. */
const STOP_GRACE = 0.1;

export class Stop {
  hasBegun = false;
  readonly #controller = new AbortController();

  get signal(): AbortSignal {
    return this.#controller.signal;
  }

  begin(): void {
    this.hasBegun = true;
    this.#controller.abort();
  }

  /** Waits until `hasBegun` tells whether a stop may have caused a failure that has just happened. */
  async grace(): Promise<void> {
    if (this.hasBegun) return;
    await sleep(STOP_GRACE);
    await sleep(0); // after the event loop was blocked, due timers run before the listeners of signals
  }
}
