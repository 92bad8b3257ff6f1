// What a worker does in a job queue: its progress, its cancels and its return values, against a fake queue.
import assert from "node:assert/strict";
import { Readable } from "node:stream";
import { test } from "node:test";
import { runInNewContext } from "node:vm";
import { DeadLetter, extendClaim, handOff, JobCancelledError, lambdaHandler, type Message, type Middleware, Postpone, Result, SKIP } from "spillway-mq";
import { ClaimLostError, WebhookHandler } from "spillway-mq";
import { cancelJob, makeMessage, runHandler } from "spillway-mq/testing";
import { fakeQueue, LAMBDA, refusal, SERVER } from "./job-support.js";
import { eventOf, SECRET, signed, withEndpoint } from "./trigger-support.js";

const check = (...receipts: string[]) => ["extend", { receipts, check: true }];
const ack = (...receipts: string[]) => ["ack", { receipts }];
const values = (byReceipt: Record<string, unknown>) => Object.entries(byReceipt).map(([receipt, value]) => ({ receipt, value }));
const progress = (byReceipt: Record<string, unknown>) => ["extend", { receipts: Object.keys(byReceipt), progress: values(byReceipt) }];
const failure = (receipt: string) => ["release", { receipts: [receipt], reason: "Error: broken" }];

const batchEvent = (features: string[], ...ids: string[]) => ({ ...eventOf(...ids.map((id) => ({ messageId: id, receiptHandle: id }))), features });
const jobEvent = (features: string[], id: string) => ({ ...eventOf({ messageId: id, receiptHandle: id, attributes: { SpillwayJobTimeout: "600" } }), features });

test("one check a second covers all jobs, once one of them is a second old", async (t) => {
  const { work, pass, running } = fakeQueue(t, SERVER, ["a", "b"]);
  await work();
  assert.deepEqual(await pass(0.875), []);
  assert.deepEqual(await pass(2), [check("a", "b"), check("a", "b")]);
  running.a.finish();
  running.b.finish();
  assert.deepEqual((await pass(3)).flatMap(([action, { receipts }]) => receipts.map((id: string) => `${action} ${id}`)), ["ack a", "ack b"]);
});

for (const features of [[], ["results"], LAMBDA]) {
  test(`with the features [${features}], a running job causes no request`, async (t) => {
    const { work, pass } = fakeQueue(t, features, ["a"]);
    await work();
    assert.deepEqual(await pass(6), []);
  });
}

test("only the latest progress is sent, once a second, in place of its job's check", async (t) => {
  const { work, pass, running } = fakeQueue(t, SERVER, ["a", "b", "c"]);
  await work();
  const value = { percent: 1 };
  running.a.message.progress(value);
  value.percent = 2;
  assert.deepEqual(await pass(0.125), [progress({ a: { percent: 1 } })]);
  for (let i = 0; i <= 1000; i++) for (const id of "ab") running[id].message.progress(i);
  assert.deepEqual(await pass(0.875), []);
  assert.deepEqual(await pass(0.125), [progress({ a: 1000, b: 1000 }), check("c")]);
  assert.deepEqual(await pass(1), [check("a", "b", "c")]);
});

test("where requests are billed, progress is sent every five seconds or with an extension, and learns of a cancel", async (t) => {
  const { work, pass, running, cancelled } = fakeQueue(t, LAMBDA, ["a"], { visibility_timeout: 21 });
  await work();
  const { message } = running.a;
  message.progress(0);
  assert.deepEqual(await pass(0.125), [progress({ a: 0 })]);
  message.progress(1);
  assert.deepEqual(await pass(4.875), []);
  assert.deepEqual(await pass(0.125), [progress({ a: 1 })]);
  message.progress(2);
  assert.deepEqual(await pass(6), [["extend", { receipts: ["a"], visibility_timeout: 21, progress: values({ a: 2 }) }]]);
  cancelled.add("a");
  message.progress(3);
  assert.deepEqual([await pass(0.125), message.signal.aborted], [[progress({ a: 3 })], true]);
});

test("unsent progress precedes a release, and goes with an ack", async (t) => {
  const { work, pass, running } = fakeQueue(t, LAMBDA, ["a", "b", "c"]);
  await work();
  running.a.message.progress("first");
  await pass(0.125);
  for (const id of "abc") running[id].message.progress(id);
  running.a.fail(new Error("broken"));
  assert.deepEqual(await pass(0.375), [progress({ a: "a" }), failure("a")]);
  running.b.fail(new Postpone(9));
  const postponement = { receipts: ["b"], reason: "postponed by the handler", delay: 9, count_delivery: false };
  assert.deepEqual(await pass(0.125), [progress({ b: "b" }), ["release", postponement]]);
  running.c.finish();
  assert.deepEqual(await pass(6), [["ack", { receipts: ["c"], progress: values({ c: "c" }) }]]);
});

test("progress just before a result costs no request of its own", async (t) => {
  const { work, pass } = fakeQueue(t, SERVER, ["a", "b"]);
  await work({ handler: (message) => (message.progress(message.id), "done") });
  const requests = await pass(3);
  assert.deepEqual(requests.map(([action, fields]) => [action, fields.results.length, fields.progress]), [["ack", 2, values({ a: "a", b: "b" })]]);
});

for (const [name, last] of [["a newer value", "new"], ["that value if its request fails", undefined]]) {
  test(`an ack waits for the progress in flight, and has ${name}`, async (t) => {
    const { work, pass, running, faults } = fakeQueue(t, LAMBDA, ["a"]);
    await work();
    const response = Promise.withResolvers<Response | undefined>();
    faults.push(() => response.promise);
    running.a.message.progress("old");
    assert.deepEqual(await pass(0.125), [progress({ a: "old" })]);
    if (last) running.a.message.progress(last);
    running.a.finish();
    assert.deepEqual(await pass(1), []);
    response.resolve(last ? undefined : refusal(503, "unavailable", true));
    assert.deepEqual(await pass(6), [["ack", { receipts: ["a"], progress: values({ a: last ?? "old" }) }]]);
  });
}

test("the last progress of an asynchronous job goes with its ack", async (t) => {
  const { client, hooks, pass } = fakeQueue(t, LAMBDA, []);
  await lambdaHandler({ client, ...hooks, handler: (message) => message.progress(100) })(jobEvent(LAMBDA, "a"));
  assert.deepEqual((await pass(6)).slice(1), [["ack", { receipts: ["a"], progress: values({ a: 100 }) }]]);
});

test("a handler that ignores its timeout keeps its claim and one slot, and is reported until the server knows", async (t) => {
  const { work, pass, running, faults, failures } = fakeQueue(t, [], ["a"], { visibility_timeout: 60 });
  const worker = await work({ timeout: 1, concurrency: 2 });
  const overdue = ["extend", { receipts: ["a"], visibility_timeout: 60, overdue: true }];
  faults.push(() => refusal(503, "unavailable", true));
  assert.deepEqual(await pass(5.875), []);
  assert.deepEqual(await pass(1), [overdue, overdue]);
  assert.deepEqual([await pass(15), worker.health().active, failures], [[["extend", { receipts: ["a"], visibility_timeout: 60 }]], 1, []]);
  running.a.finish();
  assert.deepEqual(await pass(0.125), [["release", { receipts: ["a"], reason: "HandlerTimeoutError: handler_timeout: the handler exceeded its timeout of 1 s" }]]);
});

test("an asynchronous job that ignores the option timeout keeps its claim, and is reported", async (t) => {
  const { client, hooks, handler, pass, running } = fakeQueue(t, [], []);
  const invocation = lambdaHandler({ client, handler, ...hooks, timeout: 1 })(jobEvent([], "a"));
  assert.deepEqual((await pass(30)).slice(1), [["extend", { receipts: ["a"], visibility_timeout: 594, overdue: true }]]);
  running.a.finish();
  await invocation;
  assert.deepEqual((await pass(0)).map(([action]) => action), ["release"]);
});

test("a webhook neither starts a job beside its abandoned handler, nor gives that handler's slot away", async (t) => {
  const { client, hooks, handler, pass, running, failures } = fakeQueue(t, [], []);
  const webhook = new WebhookHandler({ client, secret: SECRET, handler, ...hooks, max_jobs: 2 });
  const deliver = async (id: string): Promise<number> => {
    const event = eventOf({ messageId: id, receiptHandle: id, attributes: { SpillwayJobTimeout: "10" } });
    return (await webhook.fetch(new Request("http://fake.invalid", signed(event)))).status;
  };
  await deliver("a");
  await pass(16);
  const first = running.a;
  assert.deepEqual([await deliver("a"), await deliver("b")], [202, 429]);
  await pass(6);
  assert.deepEqual([running.a === first, failures.map((error: any) => error.code)], [true, ["claim_lost", "still_running"]]);
});

test("an interrupted job leaves its last progress", async (t) => {
  const { work, pass, running } = fakeQueue(t, LAMBDA, ["a"]);
  const worker = await work({ drain_timeout: 1 });
  const { message, fail } = running.a;
  message.progress(1);
  await pass(0.125);
  message.progress(2);
  message.signal.addEventListener("abort", () => (message.progress(3), fail(message.signal.reason)));
  worker.stop();
  assert.deepEqual(await pass(1.5), [
    ["extend", { receipts: ["a"], visibility_timeout: 600, count_delivery: false, progress: values({ a: 2 }) }],
    progress({ a: 3 }),
    ["release", { receipts: ["a"], reason: "interrupted by a stop", delay: 0, count_delivery: false }],
  ]);
});

test("progress outlasts an outage, which is reported once, and a newer value never passes an older one", async (t) => {
  const { work, pass, running, faults, warnings } = fakeQueue(t, LAMBDA, ["a"]);
  await work();
  let respond!: () => void;
  faults.push(() => refusal(503, "unavailable", true), () => refusal(503, "unavailable", true), () => new Promise<void>((resolve) => (respond = resolve)));
  running.a.message.progress(1);
  assert.deepEqual([await pass(10.5), warnings.length], [Array(3).fill(progress({ a: 1 })), 1]);
  running.a.message.progress(2);
  running.a.fail(new Error("broken"));
  assert.deepEqual(await pass(0.5), []);
  respond();
  assert.deepEqual(await pass(0.125), [progress({ a: 2 }), failure("a")]);
});

test("a job's next value waits for the response to its last one", async (t) => {
  const { work, pass, running, faults } = fakeQueue(t, SERVER, ["a"]);
  await work();
  let respond!: () => void;
  faults.push(() => new Promise<void>((resolve) => (respond = resolve)));
  running.a.message.progress(1);
  await pass(0.125);
  running.a.message.progress(2);
  assert.deepEqual(await pass(1.5), [check("a")]);
  respond();
  assert.deepEqual(await pass(1), [progress({ a: 2 })]);
});

test("invalid progress throws at once", async (t) => {
  const { work, pass, running } = fakeQueue(t, LAMBDA, ["a"], { headers: { "spillway-progress": '{"page":"\\u00e9"}' } });
  await work();
  const { message } = running.a;
  assert.deepEqual(message.last_progress, { page: "é" });
  for (const value of [null, undefined, NaN, 1n, () => {}, "\ud83d", { "\\\ud83d": 1 }]) assert.throws(() => message.progress(value), TypeError);
  assert.throws(() => message.progress("é".repeat(512)), /has 1026 bytes as JSON, and the limit is 1024/);
  assert.deepEqual(await pass(0.125), []);
  for (const value of ["\\ud83d", "😀", false, "é".repeat(511)]) message.progress(value);
  assert.deepEqual(await pass(0.125), [progress({ a: "é".repeat(511) })]);
});

test("progress throws outside a job queue", async (t) => {
  const { work, running } = fakeQueue(t, ["results"], ["a"]);
  await work();
  assert.throws(() => running.a.message.progress(1), { code: "not_job_queue" });
  assert.equal(running.a.message.last_progress, undefined);
});

for (const [name, end] of [["returns a result", "finish"], ["throws", "fail"]] as const) {
  test(`a cancelled job is extended until its handler ${name}, and then acknowledged quietly`, async (t) => {
    const { work, pass, running, cancelled, warnings, failures } = fakeQueue(t, SERVER, ["a"], { visibility_timeout: 12 });
    const worker = await work();
    cancelled.add("a");
    assert.deepEqual(await pass(1), [check("a")]);
    assert.ok(running.a.message.signal.reason instanceof JobCancelledError);
    const extension = ["extend", { receipts: ["a"], visibility_timeout: 12 }];
    assert.deepEqual([await pass(8), worker.health().state], [[extension, extension], "running"]);
    running.a[end](end === "fail" ? new DeadLetter("broken") : "late");
    assert.deepEqual([await pass(0.125), warnings, failures], [[ack("a")], [], []]);
  });
}

test("the timeout still limits the handler of a cancelled job", async (t) => {
  const { work, pass, running, cancelled, failures } = fakeQueue(t, SERVER, ["a"]);
  const worker = await work({ timeout: 3 });
  cancelled.add("a");
  assert.deepEqual(await pass(7.875), [check("a")]);
  assert.deepEqual([await pass(0.25), worker.health().state, failures], [[["extend", { receipts: ["a"], visibility_timeout: 600, overdue: true }]], "stalled", []]);
  running.a.finish();
  assert.deepEqual(await pass(0.125), [ack("a")]);
});

test("a cancelled job that waits for a slot never starts", async (t) => {
  const { work, pass, running, cancelled } = fakeQueue(t, SERVER, ["a", "b"]);
  await work({ concurrency: 1 });
  cancelled.add("b");
  t.mock.timers.tick(1000); // without the clock, so that the job does not become stale
  assert.deepEqual(await pass(0), [check("a", "b")]);
  running.a.finish();
  assert.deepEqual((await pass(0.25)).flatMap(([action, { receipts }]) => receipts.map((id: string) => `${action} ${id}`)).toSorted(), ["ack a", "ack b"]);
  assert.deepEqual(Object.keys(running), ["a"]);
});

test("a cancel that only the server knows of ends a result, an upload and a dead letter quietly", async (t) => {
  const { work, pass, running, cancelled, warnings, failures } = fakeQueue(t, LAMBDA, ["a", "b", "c"]);
  await work();
  for (const id of "abc") cancelled.add(id);
  running.a.finish("small");
  assert.deepEqual(await pass(1), [["ack", { receipts: ["a"], results: [{ receipt: "a", body_base64: btoa("small") }] }]]);
  running.b.finish(new Uint8Array(2 << 20));
  const [upload, ...rest] = await pass(1);
  assert.deepEqual([Object.keys(upload[1]), rest, failures], [["receipts", "upload"], [ack("b")], []]);
  running.c.fail(new DeadLetter("broken"));
  assert.deepEqual([await pass(1), warnings], [[["release", { receipts: ["c"], reason: "broken", dead_letter: true }]], []]);
});

test("the cancel of another job, which a handler has waited for, is a failure", async (t) => {
  const { work, pass, running } = fakeQueue(t, LAMBDA, ["a"]);
  await work();
  running.a.fail(new JobCancelledError({ code: "job_cancelled", message: "job z" }));
  assert.deepEqual(await pass(0.375), [["release", { receipts: ["a"], reason: "JobCancelledError: job_cancelled: job z" }]]);
});

class Report {
  secret = "hunter2";
}

const circular: Record<string, unknown> = {};
circular.hunter2 = circular;

const RESULTS: [unknown, string, string?][] = [
  ["é", "é"],
  ["", ""],
  [Buffer.from("bytes"), "bytes"],
  [Uint8Array.of(65).buffer, "A"],
  [new Blob(["blob"], { type: "image/png" }), "blob", "image/png"],
  [{ at: new Date(0), report: new Report(), none: undefined }, '{"at":"1970-01-01T00:00:00.000Z","report":{"secret":"hunter2"}}', "application/json"],
  [runInNewContext("({ list: [1] })"), '{"list":[1]}', "application/json"],
  [Object.create(null), "{}", "application/json"],
  [[], "[]", "application/json"],
  [0, "0", "application/json"],
  [false, "false", "application/json"],
  [new URL("https://example.com/"), '"https://example.com/"', "application/json"],
  [Result.json(new Report()), '{"secret":"hunter2"}', "application/json"],
  [Result.json(null, { content_type: "application/geo+json" }), "null", "application/geo+json"],
];

const NO_RESULTS: [unknown, string][] = [
  [new Response("hunter2"), "an instance of \\w*Response"],
  [new Report(), "an instance of Report"],
  [new Map(), "an instance of Map"],
  [new Error("hunter2"), "an instance of Error"],
  [Readable.from([]), "an instance of Readable"],
  [{ url: Promise.resolve("hunter2") }, "data that contains an instance of Promise at url"],
  [[new Set()], "data that contains an instance of Set at \\[0\\]"],
  [circular, "data that contains a circular reference at \\S+"],
  [{ toJSON: () => assert.fail("hunter2") }, "a value that JSON cannot represent"],
  [NaN, "a number that is not finite"],
  [1n, "a bigint"],
  [() => {}, "a function"],
  [Symbol("hunter2"), "a symbol"],
];

test("text, bytes, files and JSON are results", async (t) => {
  const { work, pass } = fakeQueue(t, LAMBDA, Object.keys(RESULTS));
  await work({ handler: ({ id }) => RESULTS[Number(id)][0] });
  const results = (await pass(1)).flatMap(([, request]) => request.results).toSorted((a, b) => a.receipt - b.receipt);
  const stored = results.map(({ body_base64, headers }) => [`${Buffer.from(body_base64, "base64")}`, headers?.["content-type"]]);
  assert.deepEqual(stored, RESULTS.map(([, body, type]) => [body, type]));
});

test("any other value makes a job a dead letter, whose reason quotes nothing of it", async (t) => {
  const { work, pass } = fakeQueue(t, LAMBDA, Object.keys(NO_RESULTS));
  await work({ handler: ({ id }) => NO_RESULTS[Number(id)][0] });
  const requests = await pass(1);
  assert.equal(requests.length, NO_RESULTS.length);
  for (const [action, { receipts, dead_letter, reason }] of requests) {
    assert.deepEqual([action, dead_letter], ["release", true]);
    assert.match(reason, new RegExp(`^the handler returned ${NO_RESULTS[receipts[0]][1]}, which is no result: .* or nothing$`));
  }
});

for (const [name, features, returned] of [
  ["nothing in a job queue", LAMBDA, [undefined, null, SKIP]],
  ["another value outside a job queue", ["results"], NO_RESULTS.map(([value]) => value)],
  ["a plain value without a result topic", [], ["text", { day: 5 }, new Map()]],
] as [string, string[], unknown[]][]) {
  test(`${name} is a plain ack`, async (t) => {
    const { work, pass, warnings, failures } = fakeQueue(t, features, Object.keys(returned));
    await work({ handler: ({ id }) => returned[Number(id)] });
    assert.deepEqual([await pass(1), warnings, failures], [[ack(...Object.keys(returned))], [], []]);
  });
}

const run = async (returned: unknown, middleware: Middleware): Promise<unknown> =>
  (await runHandler(() => returned, makeMessage(), { job_queue: true, middleware: [middleware] })).result?.body;

test("a returned value passes through middleware, which can replace it", async () => {
  assert.equal(await run({ a: 1 }, async (_, next) => void (await next())), '{"a":1}');
  assert.equal(await run({ a: 1 }, async (_, next) => ({ ...((await next()) as object), b: 2 })), '{"a":1,"b":2}');
  assert.equal(await run(new Result("kept"), (_, next) => next().then(() => 7)), "kept");
  assert.equal(await run("unused", () => SKIP), undefined);
});

test("the asynchronous jobs of a target share their checks, and a cancelled one is awaited", async (t) => {
  const { client, hooks, handler, pass, running, cancelled, warnings, failures } = fakeQueue(t, SERVER, []);
  const invoke = lambdaHandler({ client, handler, ...hooks });
  const invocations = [invoke(jobEvent(SERVER, "a")), invoke(jobEvent(SERVER, "b"))];
  await pass(0);
  cancelled.add("a");
  assert.deepEqual(await pass(7), [check("a", "b"), ...Array(6).fill(check("b"))]);
  assert.ok(running.a.message.signal.reason instanceof JobCancelledError);
  running.a.finish("late");
  assert.deepEqual(await pass(0.125), [ack("a")]);
  running.b.finish(5);
  const results = [{ receipt: "b", body_base64: btoa("5"), headers: { "content-type": "application/json" } }];
  assert.deepEqual([await pass(3), warnings, failures], [[["ack", { receipts: ["b"], results }]], [], []]);
  await Promise.all(invocations);
});

test("an asynchronous job learns of its cancel at its start and at an extension", async (t) => {
  const { client, hooks, handler, pass, running, cancelled, warnings } = fakeQueue(t, LAMBDA, []);
  const invoke = lambdaHandler({ client, handler, ...hooks });
  cancelled.add("a");
  await invoke(jobEvent(LAMBDA, "a"));
  assert.deepEqual([(await pass(0)).slice(1), running], [[ack("a")], {}]);
  const invocation = invoke(jobEvent(LAMBDA, "b"));
  await pass(0);
  cancelled.add("b");
  await extendClaim(running.b.message, 60);
  assert.throws(() => handOff(running.b.message), JobCancelledError);
  await extendClaim(running.b.message, 60);
  running.b.fail(running.b.message.signal.reason);
  await invocation;
  const extension = ["extend", { receipts: ["b"], visibility_timeout: 60 }];
  assert.deepEqual([await pass(0), warnings], [[extension, extension, ack("b")], []]);
});

const launch = (message: Message): Response => (handOff(message), message.progress("starting"), new Response());

test("a job that is handed off leaves its progress, and what its handler returns is ignored", async (t) => {
  const { client, hooks, pass, warnings } = fakeQueue(t, LAMBDA, []);
  await lambdaHandler({ client, handler: launch, ...hooks })(jobEvent(LAMBDA, "a"));
  assert.deepEqual([(await pass(6)).slice(1), warnings], [[progress({ a: "starting" })], []]);
});

test("a batch reports progress, skips a cancelled job, and responds with the returned values", async (t) => {
  const { client, hooks, handler, pass, running, cancelled, failures } = fakeQueue(t, SERVER, []);
  const invocation = lambdaHandler({ client, handler, ...hooks })(batchEvent(SERVER, "a", "b", "c", "d"));
  cancelled.add("b");
  assert.deepEqual(await pass(1), [check("a", "b", "c", "d")]);
  running.a.finish("text");
  await pass(0);
  running.c.message.progress(1);
  running.c.fail(new Error("broken"));
  await pass(0);
  running.d.finish(new Map());
  const batchItemFailures = [{ itemIdentifier: "c" }, { itemIdentifier: "d" }];
  const { spillwayReleases, ...response } = await invocation;
  const spillwayProgress = [{ itemIdentifier: "c", value: 1 }];
  assert.deepEqual(response, { batchItemFailures, spillwayResults: [{ itemIdentifier: "a", bodyBase64: btoa("text") }], spillwayProgress });
  assert.deepEqual([spillwayReleases?.map(({ deadLetter }) => deadLetter), await pass(3)], [[undefined, true], []]);
  assert.deepEqual([Object.keys(running), failures.length], [["a", "c", "d"], 2]);
});

for (const isCancelled of [true, false]) {
  test(`a webhook whose trigger disconnects finds out that its job is ${isCancelled ? "" : "not "}cancelled`, async (t) => {
    const { client, hooks, handler, pass, running, cancelled, warnings, failures } = fakeQueue(t, SERVER, []);
    const trigger = new AbortController();
    const request = new Request("http://fake.invalid", { ...signed(batchEvent(SERVER, "a")), signal: trigger.signal });
    const response = new WebhookHandler({ client, secret: SECRET, handler, ...hooks }).fetch(request);
    while (!running.a) await pass(0);
    if (isCancelled) cancelled.add("a");
    trigger.abort();
    assert.deepEqual([await pass(0), request.signal.aborted], [[check("a")], true]);
    assert.ok(running.a.message.signal.reason instanceof (isCancelled ? JobCancelledError : ClaimLostError));
    running.a.finish();
    await response;
    assert.deepEqual([warnings.length, failures.length], isCancelled ? [0, 0] : [1, 1]);
  });
}

test("a target without Spillway's address keeps its progress for the response, and sends nothing", async (t) => {
  const { hooks, handler, pass, running, warnings } = fakeQueue(t, SERVER, []);
  const invocation = withEndpoint(undefined, () => lambdaHandler({ handler, ...hooks }))(batchEvent(SERVER, "a"));
  await pass(2);
  assert.throws(() => running.a.message.progress(null), TypeError);
  for (const value of [1, 2]) running.a.message.progress(value);
  await pass(6);
  running.a.finish();
  assert.deepEqual([await invocation, warnings], [{ batchItemFailures: [], spillwayProgress: [{ itemIdentifier: "a", value: 2 }] }, []]);
});

const resume = (message: Message): unknown => (message.progress({ page: 4 }), { from: message.last_progress });

test("the test helpers know progress, checkpoints, return values and cancels", async () => {
  const outcome = await runHandler(resume, makeMessage({ last_progress: { page: 3 } }), { job_queue: true });
  assert.deepEqual([outcome.action, outcome.progress, outcome.result?.body], ["ack", [{ page: 4 }], '{"from":{"page":3}}']);
  assert.deepEqual(await runHandler(() => 7, makeMessage()), { action: "ack" });
  assert.deepEqual(await runHandler(() => new Map(), makeMessage(), { has_result_topic: true }), { action: "ack" });
  assert.equal((await runHandler(() => new Map(), makeMessage(), { job_queue: true })).action, "dead_letter");
  const message = makeMessage();
  assert.deepEqual(await runHandler(() => (cancelJob(message), "late"), message, { job_queue: true }), { action: "cancelled" });
  assert.ok(message.signal.reason instanceof JobCancelledError);
  let runs = 0;
  assert.deepEqual([await runHandler(() => runs++, message), runs], [{ action: "cancelled" }, 0]);
});

for (const [outcome, value] of [["a result", "done"], ["no result", undefined]]) {
  test(`the last job to end with ${outcome} is acknowledged at once while a poll is open, with those before it`, async (t) => {
    const { work, pass, running } = fakeQueue(t, LAMBDA, ["a", "b"]);
    await work({ concurrency: 3 });
    running.a.finish(value);
    assert.deepEqual(await pass(0), []);
    running.b.finish(value);
    assert.deepEqual((await pass(0)).map(([action, { receipts }]) => [action, receipts]), [["ack", ["a", "b"]]]);
  });
}
