// Loads the data of a view and keeps it current.
import { useEffect, useRef, useState } from "preact/hooks";
import { ApiError } from "../api/request";
import { identity } from "./session";
import { Store } from "./store";

/** Whether the user has paused live updates. */
export const paused = new Store(false);
/** The errors of the loaders that cannot reach the server at the moment. */
export const outages = new Store<ApiError[]>([]);

const reloads = new Store(0);
/** Reloads everything that is on the page, also while updates are paused. */
export const reloadAll = () => reloads.set(reloads.value + 1);

/** Milliseconds between the end of one load and the start of the next. */
export const interval = { fast: 1000, normal: 2000, slow: 5000, never: Number.POSITIVE_INFINITY };

/** On AWS each request costs money, so the page polls less often. */
const slowdown = () => (identity.value?.authentication === "iam" ? 10 : 1);

export interface Loaded<T> {
  /** The last successful result. It is kept when a later load fails. */
  data?: T;
  error?: ApiError;
}

export interface Polled<T> extends Loaded<T> {
  /** Loads again now, and keeps the earlier result until then. */
  reload: () => void;
}

/**
 * Calls load now, and again after each interval while the tab is visible and updates are not paused. The calls never
 * overlap. The key identifies what is loaded: when it changes, the earlier result is discarded.
 */
export function usePolling<T>(key: unknown[], load: () => Promise<T>, every = interval.normal): Polled<T> {
  const id = JSON.stringify(key);
  const [state, setState] = useState<Loaded<T> & { id: string }>({ id });
  const latestLoad = useRef(load);
  latestLoad.current = load;
  const loop = useRef<Loop>(undefined);

  useEffect(() => {
    loop.current = poll(
      () => latestLoad.current(),
      every,
      (result) => setState((old) => ({ data: old.id === id ? old.data : undefined, ...result, id })),
    );
    return loop.current.stop;
  }, [id, every]);
  return { ...(state.id === id && state), reload: () => void loop.current?.run() };
}

/** Calls react whenever a loaded value has changed. What is too costly to poll is reloaded in this way, when a cheap summary changes. */
export function useChange(value: unknown, react: () => void) {
  const text = JSON.stringify(value);
  const before = useRef(text);
  useEffect(() => {
    if (before.current !== undefined && text !== undefined && before.current !== text) react();
    before.current = text;
  }, [text]);
}

interface Loop {
  run: () => Promise<void>;
  stop: () => void;
}

/** Runs the loop of usePolling until it is stopped. */
function poll<T>(load: () => Promise<T>, every: number, report: (result: Loaded<T>) => void): Loop {
  let timer: number | undefined;
  let dueAt = 0;
  let failures = 0;
  let outage: ApiError | undefined;
  let [running, reloadAfterwards, stopped] = [false, false, false];

  function setOutage(error?: ApiError) {
    if (error || outage) outages.set([...outages.value.filter((other) => other !== outage), ...(error ? [error] : [])]);
    outage = error;
  }

  function schedule() {
    clearTimeout(timer);
    if (!running && !document.hidden && !paused.value && Number.isFinite(dueAt)) timer = setTimeout(run, dueAt - performance.now());
  }

  async function run() {
    clearTimeout(timer);
    reloadAfterwards = running;
    if (running) return;
    running = true;
    const result: Loaded<T> = await load().then(
      (data) => ({ data }),
      (error) => ({ error: error instanceof ApiError ? error : new ApiError(500, String(error)) }),
    );
    running = false;
    if (stopped) return;
    report(result);
    setOutage(result.error?.unavailable ? result.error : undefined);
    failures = result.error ? failures + 1 : 0;
    const backoff = Math.min(1000 * failures, interval.slow);
    dueAt = performance.now() + (outage ? backoff : Math.max(every, backoff)) * slowdown();
    // A reload that was requested meanwhile follows an action, which this result may not reflect yet.
    if (reloadAfterwards) void run();
    else schedule();
  }

  const subscriptions = [reloads.subscribe(run), paused.subscribe(schedule)];
  document.addEventListener("visibilitychange", schedule);
  void run();
  function stop() {
    stopped = true;
    clearTimeout(timer);
    setOutage(undefined);
    for (const unsubscribe of subscriptions) unsubscribe();
    document.removeEventListener("visibilitychange", schedule);
  }
  return { run, stop };
}
