// How waits share requests, against a fake server with a manual clock.
import assert from "node:assert/strict";
import { getEventListeners } from "node:events";
import { test, type TestContext } from "node:test";
import { Client, type JobResult, type SpillwayError, type WaitOptions } from "spillway-mq";
import { advance } from "./clock.js";
import { refusal, settle } from "./job-support.js";

type Request = { path: string; ids: string[]; wait: number; waited: number; bytes: number; signal: AbortSignal; respond(response: object): Promise<void> };

const numbered = (count: number, length = 0): string[] => Array.from({ length: count }, (_, i) => `j${i}`.padEnd(length, "x"));
const ended = (...ids: string[]) => ({ jobs: ids.map((id) => ({ id, job: { state: "finished" } })) });
const pending = (retry_after?: number) => ({ jobs: [], retry_after });
const idsOf = (requests: Request[]): string[] => requests.map(({ ids }) => ids.join());

/** `pass` advances the clock, and returns the requests since its last call. `outcomes` has the state or error code of each wait that has ended. */
function setUpWaits(t: TestContext) {
  t.mock.timers.enable({ apis: ["setTimeout"] });
  const requests: Request[] = [];
  const fetch = (url: string, { signal }: RequestInit): Promise<Response> =>
    new Promise((resolve, reject) => {
      const { pathname: path, search, searchParams: query } = new URL(url);
      signal!.addEventListener("abort", () => reject(signal!.reason));
      const respond = (response: object): Promise<void> => (resolve(response instanceof Response ? response : Response.json(response)), settle());
      const [ids, bytes] = [query.get("ids")?.split(",") ?? [], /ids=([^&]*)/.exec(search)?.[1].length ?? 0];
      requests.push({ path, ids, bytes, wait: Number(query.get("wait")), waited: Number(query.get("waited")), signal: signal!, respond });
    });
  const warnings: string[] = [];
  const client = new Client("http://fake.invalid", { fetch, retry_for: 0, on_warning: (text) => warnings.push(text) });
  const outcomes: string[] = [];
  const wait = (id: string, options?: WaitOptions): void =>
    void client.waitForResult("t", "s", id, { result_topic: "r", ...options }).then(
      ({ state }: JobResult) => outcomes.push(`${id} ${state}`),
      ({ code, message }: SpillwayError) => outcomes.push(`${id} ${code ?? message}`),
    );
  const pass = async (milliseconds = 0): Promise<Request[]> => {
    await settle();
    advance(milliseconds / 1000);
    t.mock.timers.tick(milliseconds);
    await settle();
    return requests.splice(0);
  };
  return { client, wait, pass, outcomes, warnings };
}

test("a thousand waits take five requests, and a response repeats only its own", async (t) => {
  const { wait, pass, outcomes } = setUpWaits(t);
  const ids = numbered(1000);
  for (const id of ids) wait(id);
  const requests = await pass();
  assert.deepEqual([requests.length, requests.flatMap((request) => request.ids), requests[0].path], [5, ids, "/v1/topics/r/results/wait"]);
  await pass(1500);
  await requests[0].respond(ended("j0", "j1"));
  assert.deepEqual((await pass()).map((next) => [next.ids, next.wait, next.waited]), [[ids.slice(2, 200), 20, 1.5]]);
  assert.deepEqual(outcomes, ["j0 finished", "j1 finished"]);
});

test("long IDs are split by their bytes, and a bad one fails only its own wait", async (t) => {
  const { wait, pass, outcomes } = setUpWaits(t);
  const bad = ["a,b", "x".repeat(10_000), "a&wait=0", "\ud800"];
  for (const id of [...bad, ...numbered(200, 47)]) wait(id);
  assert.deepEqual((await pass()).map(({ ids, bytes }) => [ids.length, bytes]), [[110, 5497], [90, 4497]]);
  assert.deepEqual(outcomes, bad.map((id) => `${id} invalid_argument`));
});

test("the callers of one job share its ID, and each gets a result of its own", async (t) => {
  const { client, pass } = setUpWaits(t);
  const waits = [1, 2].map(() => client.waitForResult("t", "s", "a", { result_topic: "r" }));
  const requests = await pass();
  await requests[0].respond({ jobs: [{ id: "a", job: { state: "succeeded", result: { id: "r", body: "done", headers: { h: "v" } } } }] });
  const [first, second] = (await Promise.all(waits)).map(({ result }) => result!);
  first.body.fill(0);
  first.headers.h = "changed";
  assert.deepEqual([idsOf(requests), second.text(), second.headers], [["a"], "done", { h: "v" }]);
});

test("a wait does not get a response to a request from before its call", async (t) => {
  const { wait, pass, outcomes } = setUpWaits(t);
  wait("a");
  const [earlier] = await pass();
  wait("a"); // as after a retry of the job
  await earlier.respond({ jobs: [{ id: "a", job: { state: "dead_lettered" } }] });
  await (await pass())[0].respond(ended("a"));
  assert.deepEqual(outcomes, ["a dead_lettered", "a finished"]);
});

test("a lone caller never pauses, and busy ones share the next request", async (t) => {
  const { wait, pass } = setUpWaits(t);
  wait("a");
  await (await pass())[0].respond(ended("a"));
  const sent: string[][] = [];
  for (const id of "bcdefgh") {
    wait(id);
    sent.push(idsOf(await pass(1)));
  }
  assert.deepEqual(sent, [["b"], ["c"], [], [], [], ["d,e,f,g"], []]);
});

test("retry_after is observed, and a new wait takes paused ones along without causing a request for them", async (t) => {
  const { wait, pass } = setUpWaits(t);
  for (const id of numbered(400)) wait(id);
  for (const request of await pass()) await request.respond(pending(30));
  assert.deepEqual(await pass(29_000), []);
  wait("new");
  assert.deepEqual((await pass()).map(({ ids, waited }) => [ids, waited]), [[["new", ...numbered(199)], 0]]);
  assert.deepEqual(await pass(999), []);
  assert.deepEqual((await pass(1)).map(({ ids, waited }) => [ids.length, waited]), [[200, 30], [1, 30]]);
});

test("a timeout follows a check at its deadline, and leaves the other waits alone", async (t) => {
  const { wait, pass, outcomes } = setUpWaits(t);
  wait("none", { timeout: 0 });
  wait("late", { timeout: 5 });
  wait("never", { timeout: 5 });
  wait("patient");
  const [first] = await pass();
  await first.respond(pending(30));
  assert.deepEqual([first.wait, outcomes.splice(0), await pass(4999)], [0, ["none wait_timeout"], []]);
  const last = await pass(1);
  assert.deepEqual([idsOf(last), last[0].wait], [["late,never,patient"], 0]);
  await last[0].respond(ended("late"));
  assert.deepEqual(outcomes.toSorted(), ["late finished", "never wait_timeout"]);
  assert.deepEqual((await pass()).map((next) => [next.ids, next.wait]), [[["patient"], 20]]);
});

test("a full response does not time out the jobs that it omits", async (t) => {
  const { wait, pass, outcomes } = setUpWaits(t);
  for (const id of ["a", "b"]) wait(id, { timeout: 0 });
  await (await pass())[0].respond({ ...ended("a"), more: true });
  await (await pass())[0].respond(ended("b"));
  assert.deepEqual(outcomes, ["a finished", "b finished"]);
});

test("a signal ends one wait, and the last one its request or pause", async (t) => {
  const { wait, pass, outcomes, warnings } = setUpWaits(t);
  const [a, b, paused, unsent, unused] = Array.from({ length: 5 }, () => new AbortController());
  wait("a", { signal: a.signal });
  wait("b", { signal: b.signal });
  wait("early", { signal: AbortSignal.abort(new Error("stopped")) });
  wait("unsent", { signal: unsent.signal });
  unsent.abort(new Error("stopped"));
  const [request] = await pass();
  a.abort(new Error("stopped"));
  assert.deepEqual([request.ids, await pass(), request.signal.aborted], [["a", "b"], [], false]);
  b.abort(new Error("stopped"));
  assert.equal(request.signal.aborted, true);
  wait("paused", { signal: paused.signal });
  wait("done", { signal: unused.signal });
  await (await pass())[0].respond({ ...ended("done"), retry_after: 1 });
  paused.abort(new Error("stopped"));
  assert.deepEqual([await pass(60_000), warnings, getEventListeners(unused.signal, "abort")], [[], [], []]);
  assert.deepEqual(outcomes, ["early stopped", "unsent stopped", "a stopped", "b stopped", "done finished", "paused stopped"]);
});

test("an outage is retried with backoff and one warning, until a deadline passes", async (t) => {
  const { wait, pass, outcomes, warnings } = setUpWaits(t);
  t.mock.method(Math, "random", () => 1);
  for (const id of numbered(399)) wait(id);
  wait("hurried", { timeout: 0.05 });
  let requests = await pass();
  for (const delay of [50, 100, 200]) {
    for (const request of requests) await request.respond(refusal(503, "unavailable", true));
    assert.deepEqual(await pass(delay - 1), []);
    requests = [...(await pass(1)), ...(await pass(2))];
    assert.equal(requests.length, 2);
  }
  assert.deepEqual([outcomes.splice(0), warnings.length], [["hurried wait_timeout"], 1]);
  for (const request of requests) await request.respond(ended(...request.ids));
  assert.equal(outcomes.length, 399);
});

test("the error of an ID concerns only its wait, and that of a request all of its waits", async (t) => {
  const { wait, pass, outcomes } = setUpWaits(t);
  for (const id of ["unknown", "throttled", "healthy"]) wait(id);
  const throttled = { code: "throttled", message: "", retryable: true, details: { retry_after: 2 } };
  await (await pass())[0].respond({ jobs: [{ id: "unknown", error: { code: "message_not_found", message: "" } }, { id: "throttled", error: throttled }] });
  const requests = [...(await pass(1999)), ...(await pass(1))];
  assert.deepEqual(idsOf(requests), ["healthy", "throttled"]);
  await requests[0].respond(refusal(403, "forbidden"));
  await requests[1].respond(ended("throttled"));
  assert.deepEqual(outcomes, ["unknown message_not_found", "healthy forbidden", "throttled finished"]);
});

test("waits share the reading of their subscription, but no request with another subscription or route", async (t) => {
  const { client, pass } = setUpWaits(t);
  const opening = client.jobQueue("t");
  await (await pass())[0].respond({ name: "t", subscription: "s", result_topic: "r" });
  const queue = await opening;
  for (const id of ["a", "b"]) void [client.waitForResult("t", "other", id), queue.job(id).result(), queue.job(id).wait()];
  const [settings, ...waits] = await pass();
  await settings.respond({ config: { result_topic: "o" } });
  const paths = [settings, ...waits, ...(await pass())].map(({ path, ids }) => `${path.replace("/v1/topics/", "")} ${ids}`);
  assert.deepEqual(paths, ["t/subscriptions/other ", "r/results/wait a,b", "t/jobs/wait a,b", "o/results/wait a,b"]);
});
