// The clock of a worker process whose handler blocks. Importing this module installs it, also in the thread that keeps claims.
//
// Time passes only during the block, by the length of each pause of that thread. So a stall of the machine cannot make a claim expire.
import { readFileSync } from "node:fs";
import threads from "node:worker_threads";
import { advance, runIntervals } from "./clock.js";

const startedAt = new Date().getTime();
/** Whether the handler blocks, and for how many milliseconds it has. */
const shared = new Int32Array(new SharedArrayBuffer(8));
// oxlint-disable-next-line no-restricted-properties -- this replaces the real clock
Date.now = () => startedAt + Atomics.load(shared, 1);

/** It reports the seconds of the block so far on file descriptor 3. */
const THREAD_CLOCK = String.raw`{
  const shared = require("node:worker_threads").workerData;
  Date.now = () => ${startedAt} + Atomics.load(shared, 1);
  AbortSignal.timeout = () => new AbortController().signal;
  globalThis.setTimeout = (run, delay) => {
    const check = setInterval(() => {
      if (!Atomics.load(shared, 0)) return;
      clearInterval(check);
      Atomics.add(shared, 1, delay);
      require("node:fs").writeSync(3, Atomics.load(shared, 1) / 1000 + "\n");
      run();
    }, 10);
  };
}`;

threads.Worker = class extends threads.Worker {
  constructor(source: string | URL, options?: threads.WorkerOptions) {
    super(THREAD_CLOCK + source, { ...options, workerData: shared });
  }
};

/** Blocks the event loop until the process's input is closed, and then lets the consumer examine its claims. */
export function block(): void {
  Atomics.store(shared, 0, 1);
  readFileSync(0);
  Atomics.store(shared, 0, 0);
  advance(Atomics.load(shared, 1) / 1000);
  runIntervals();
}
