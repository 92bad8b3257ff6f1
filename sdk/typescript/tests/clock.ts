// The clock on which the SDK runs in tests, so that a stalled process or server changes no outcome. Importing this module installs it.
//
// `performance.now()` moves only with `advance`. The timers with which the SDK gives up on something are held: they fire only when a
// test fires them. Its pauses, such as a backoff, pass in real time, because a longer pause only makes a test slower.
/* oxlint-disable no-restricted-globals, no-restricted-properties -- this module replaces the real clock */

export type HeldTimer = { seconds: number; fire: () => void };

/** The SDK's functions whose timers of a second or more are time limits. */
const LIMITS = new Set(["abortAfter", "waitAtMost", "stop", "#drain", "#drainHandlers", "#settleRemaining"]);
/** How many frames, from the caller of setTimeout up, may belong to helpers such as `sleep`. */
const FRAMES = 4;
const NEVER = 2 ** 31 - 1;

const real = { setTimeout, clearTimeout, setInterval, clearInterval };
const held = new Map<unknown, HeldTimer>();
const intervals = new Map<unknown, () => void>();
let now = 0;
/** In milliseconds. */
let holdFrom = Infinity;

performance.now = () => now;

/** Returns the synchronous callers of a function. `util.getCallSites` would take longer than a request, because it computes line numbers. */
function callersOf(callee: Function): NodeJS.CallSite[] {
  const { prepareStackTrace, stackTraceLimit } = Error;
  Object.assign(Error, { prepareStackTrace: (_: Error, sites: NodeJS.CallSite[]) => sites, stackTraceLimit: FRAMES });
  const trace = { stack: [] as NodeJS.CallSite[] };
  Error.captureStackTrace(trace, callee);
  const sites = trace.stack;
  Object.assign(Error, { prepareStackTrace, stackTraceLimit });
  return sites.filter((site) => !site.isAsync());
}

function startTimer(run: (...args: unknown[]) => void, delay = 0, ...args: unknown[]): NodeJS.Timeout {
  if (delay < Math.min(holdFrom, 1000)) return real.setTimeout(run, delay, ...args);
  const callers = callersOf(startTimer);
  const isOfFetch = callers.some((site) => site.getFileName()?.includes("undici"));
  const isHeld = !isOfFetch && (delay >= holdFrom || callers.some((site) => LIMITS.has(site.getFunctionName() ?? "")));
  if (!isHeld) return real.setTimeout(run, delay, ...args);
  const timer = real.setTimeout(() => {}, NEVER).unref();
  const fire = (): void => {
    clearTimeout(timer);
    run(...args);
  };
  held.set(timer, { seconds: Math.round(delay / 10) / 100, fire });
  return timer;
}

Object.assign(globalThis, {
  setTimeout: startTimer,
  clearTimeout(timer: NodeJS.Timeout): void {
    held.delete(timer);
    real.clearTimeout(timer);
  },
  setInterval(run: () => void, delay: number): NodeJS.Timeout {
    const timer = real.setInterval(run, delay);
    intervals.set(timer, run);
    return timer;
  },
  clearInterval(timer: NodeJS.Timeout): void {
    intervals.delete(timer);
    real.clearInterval(timer);
  },
});

export function resetClock(): void {
  now = 0;
  holdFrom = Infinity;
  held.clear();
}

/** Moves the monotonic clock. It fires no timer. */
export function advance(seconds: number): void {
  now += 1000 * seconds;
}

/** Makes each running consumer examine its claims now, as it does periodically. */
export function runIntervals(): void {
  for (const run of intervals.values()) run();
}

/** Returns the held timers that are pending, oldest first. */
export const heldTimers = (): HeldTimer[] => [...held.values()];

export const heldTimer = (seconds: number): HeldTimer | undefined => heldTimers().find((timer) => timer.seconds === seconds);

/** Holds every timer of at least `seconds` for the rest of the test, and returns a function that lists those that are pending. */
export function holdTimers(seconds: number): () => HeldTimer[] {
  holdFrom = 1000 * seconds;
  return () => heldTimers().filter((timer) => timer.seconds >= seconds);
}

/** Returns the time of day that is some seconds away. */
export const fromNow = (seconds: number): Date => new Date(Date.now() + 1000 * seconds);
