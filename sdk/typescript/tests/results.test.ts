// The results of jobs: returning them from consumers and from the targets of triggers.
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { Readable } from "node:stream";
import { test, type TestContext } from "node:test";
import { Client, ConflictError, handOff, type JobReference, lambdaHandler, type Message, type Middleware, openFile } from "spillway-mq";
import { PriorityConsumer, read, Result, type SubscriptionConfig, type TopicConfig, UnavailableError, WebhookHandler } from "spillway-mq";
import { makeMessage, runHandler } from "spillway-mq/testing";
import { advance } from "./clock.js";
import { collect, endpoint, proxy, setUp, suspension, token, until, VISIBILITY } from "./support.js";
import { eventOf, SECRET, setUpTrigger, signed, withEndpoint } from "./trigger-support.js";

const MIB = 1 << 20;

const echo = ({ body }: Message): Result => new Result(`${body}`.toUpperCase());
const zeros = ({ body }: Message): Result => new Result(new Uint8Array(Number(`${body}`)), { headers: { kind: "zeros" } });

/** Creates a result topic. `unblock` replaces it with another one in the subscription "s". */
async function setUpResults(config: TopicConfig = {}) {
  const admin = new Client(endpoint, { token });
  let name = crypto.randomUUID();
  await admin.createTopic(name, config);
  const unblock = async (topic: string): Promise<void> => {
    name = crypto.randomUUID();
    await admin.createTopic(name);
    await admin.updateSubscription(topic, "s", { result_topic: name });
  };
  const messages = (): Promise<Message[]> => collect(read(admin, name));
  const stored = async (): Promise<string[]> => (await messages()).map(({ body }) => `${body}`);
  return { name, block: () => admin.sealTopic(name), unblock, messages, stored };
}

/** Sends jobs, keyed by their first letters, to a sealed topic whose subscription has a result topic. */
async function setUpJobs(bodies: string[], config: SubscriptionConfig = {}, resultConfig: TopicConfig = {}) {
  const results = await setUpResults(resultConfig);
  const fixture = await setUp({ result_topic: results.name, ...config });
  for (const body of bodies) fixture.producer.send(body, { key: body[0] });
  await fixture.seal();
  return { ...fixture, results };
}

/** Returns a function that resolves once it has been called `count` times. */
function barrier(count: number): () => Promise<void> {
  let open: () => void;
  const opened = new Promise<void>((resolve) => (open = resolve));
  return () => {
    count--;
    if (count === 0) open();
    return opened;
  };
}

test("a result is stored, and a value that is none is ignored", async () => {
  const returned: Record<string, unknown> = {
    a: new Result("é", { headers: { kind: "text" } }),
    b: new Result(new Blob([Uint8Array.of(255, 0)], { type: "image/png" })),
    c: Result.json({ day: 5 }),
    d: new Result(),
    e: "e",
    f: [6],
    g: new Response("ignored"),
  };
  const { consumer, results, requests, warnings } = await setUpJobs(Object.keys(returned));
  await consumer({ handler: ({ body }) => returned[`${body}`] }).run();
  const stored = Object.fromEntries((await results.messages()).map((message) => [`${message.key}`, message]));
  const bodies = Object.fromEntries(Object.entries(stored).map(([key, { body }]) => [key, body.toString("hex")]));
  assert.deepEqual(bodies, { a: "c3a9", b: "ff00", c: Buffer.from('{"day":5}').toString("hex"), d: "", e: "65", f: "5b365d" });
  assert.deepEqual([stored.a.headers.kind, stored.b.content_type, stored.f.content_type, warnings], ["text", "image/png", "application/json", []]);
  const withResult = requests.ack.flatMap((ack) => ack.results ?? []).map(({ receipt }) => receipt);
  const piggybacked = requests.claims.flatMap(({ ack }) => ack ?? []);
  assert.deepEqual([withResult.length, piggybacked.filter((receipt) => withResult.includes(receipt))], [6, []]);
});

for (const [size, expected] of [[1, 7], [MIB, 2]] as const) {
  test(`results of ${size} bytes share requests that fit into Lambda`, async () => {
    const { consumer, results, requests } = await setUpJobs([..."abcdefg"]);
    const together = barrier(7);
    await consumer({ concurrency: 7, handler: () => together().then(() => new Result("x".repeat(size))) }).run();
    assert.equal((await results.messages()).length, 7);
    assert.equal(Math.max(...requests.ack.map((ack) => ack.results.length)), expected);
  });
}

test("a request that a proxy refuses is split, and fails only the result that cannot fit", async (t) => {
  const { consumer, results } = await setUpJobs([..."abcd"]);
  const url = await proxy(t, (request, response, forward) => (Number(request.headers["content-length"]) > 2000 ? response.writeHead(413).end() : forward()));
  const [together, failures] = [barrier(4), [] as string[]];
  const handler = async ({ body, attempt }: Message): Promise<Result> => {
    await together();
    return new Result(`${body}`.repeat(`${body}` === "c" && attempt === 1 ? 3000 : 1000));
  };
  const options = { handler, concurrency: 4, default_backoff: false, stack_traces: false, on_failure: (error: unknown) => failures.push(`${error}`) };
  await consumer(options, new Client(url, { token })).run();
  assert.deepEqual((await results.stored()).toSorted(), [..."abcd"].map((letter) => letter.repeat(1000)));
  assert.equal(failures.length, 1);
  assert.match(failures[0], /^TooLargeError/);
});

test("large results are uploaded under the claim", async () => {
  const { consumer, results, requests } = await setUpJobs([..."abc"]);
  const content = { a: randomBytes(MIB + 1), b: randomBytes(17 * MIB), c: Buffer.from("c") };
  const handler = async (message: Message): Promise<Result> => {
    if (`${message.body}` === "a") return new Result(content.a);
    if (`${message.body}` === "b") return new Result(Readable.from([content.b]), { size: content.b.length });
    return new Result(await openFile(await message.file())); // the file must outlast the handler
  };
  await consumer({ handler }).run();
  const stored = await results.messages();
  assert.deepEqual(stored.map(({ key, body }) => body.equals(content[`${key}` as "a"])), [true, true, true]);
  const steps = new Set(requests.extend.flatMap(({ upload }) => Object.keys(upload ?? {})));
  assert.deepEqual([[...steps].toSorted(), requests.uploads], [["complete", "objects", "sign", "start"], undefined]);
});

for (const [name, config, result, reason] of [
  ["a missing result topic", { result_topic: "" }, () => new Result("a"), /no_result_topic/],
  ["a missing result topic for an upload", { result_topic: "" }, () => new Result(new Uint8Array(2 * MIB)), /no_result_topic/],
  ["an invalid header", {}, () => new Result("a", { headers: { ["n".repeat(300)]: "v" } }), /invalid_argument|too_large/],
  ["a failed upload", {}, () => new Result(Readable.from([Buffer.alloc(1)]), { size: 2 * MIB }), /stream ended after 1 of/],
] as const) {
  test(`${name} fails the message, and is reported`, async () => {
    const { consumer, requests, warnings } = await setUpJobs(["a"], config);
    const worker = consumer({ handler: result });
    const running = worker.run();
    await until(() => requests.release.length > 0);
    worker.stop();
    await running;
    assert.match(requests.release[0].reason, reason);
    assert.deepEqual([requests.release[0].delay, requests.release[0].count_delivery], [1, undefined]);
    assert.match(`${warnings[0]}`, reason);
  });
}

test("a refused result is not overtaken in its key", async () => {
  // The clock stands still, so handlers seem instant, and the consumer claims the later messages together.
  const { consumer, results, requests } = await setUpJobs(["a0", "a1", "a2", "a3"], { ordering: "key" }, { max_message_bytes: 1024 });
  const handled: string[] = [];
  const handler = ({ body }: Message): Result => new Result(handled.push(`${body}`) === 2 ? new Uint8Array(2000) : body);
  await consumer({ handler, default_backoff: false, concurrency: 4 }).run();
  assert.deepEqual([handled, await results.stored()], [["a0", "a1", "a1", "a2", "a3"], ["a0", "a1", "a2", "a3"]]);
  assert.deepEqual(requests.release.map(({ receipts, count_delivery }) => [receipts.length, count_delivery]), [[1, undefined], [2, false]]);
});

test("a lost response stores one result", async () => {
  const { consumer, results, requests, faults } = await setUpJobs(["a"]);
  faults.ack = ["lose"];
  await consumer({ handler: echo }).run();
  assert.deepEqual([await results.stored(), requests.ack.length], [["A"], 2]);
});

test("while the result topic is unavailable, the consumer keeps its claim, claims nothing, and warns once", async (t) => {
  const { consumer, topic, results, requests, warnings } = await setUpJobs(["a"]);
  const attempts: number[] = [];
  const handler = async ({ attempt }: Message): Promise<Result> => {
    attempts.push(attempt);
    await results.block();
    return new Result("kept");
  };
  const worker = consumer({ handler });
  t.after(() => worker.stop());
  const running = worker.run();
  await until(() => requests.ack.length >= 2);
  assert.equal(worker.health().state, "retrying");
  const [claims, acks] = [requests.claims.length, requests.ack.length];
  advance(300);
  await until(() => requests.extend.length > 0 && requests.ack.length > acks);
  assert.equal(requests.claims.length, claims);
  await results.unblock(topic);
  await running;
  assert.deepEqual([await results.stored(), attempts, warnings.map(({ code }) => code)], [["kept"], [1], ["result_topic_unavailable"]]);
});

test("an upload waits for the result topic beyond retry_for", async (t) => {
  const { consumer, topic, results, warnings } = await setUpJobs(["a"]);
  let steps = 0;
  const url = await proxy(t, (request, _, forward) => forward(() => (steps += Number(request.url!.endsWith("/extend")))));
  const handler = (): Promise<Result> => results.block().then(() => new Result(new Uint8Array(2 * MIB)));
  const running = consumer({ handler }, new Client(url, { token, retry_for: 0 })).run();
  await until(() => steps >= 2);
  await results.unblock(topic);
  await running;
  assert.deepEqual([(await results.messages()).map(({ size }) => size), warnings.length], [[2 * MIB], 1]);
});

for (const [step, size] of [["ack", 1], ["upload", 2 * MIB]] as const) {
  test(`a stop without a drain_timeout keeps a job whose ${step} waits for the result topic`, async () => {
    const { consumer, topic, results, requests, warnings } = await setUpJobs(["a"]);
    const worker = consumer({ handler: () => results.block().then(() => new Result(new Uint8Array(size))) });
    const running = worker.run();
    await until(() => warnings.length > 0);
    worker.stop();
    const attempts = (): number => requests.ack.length + requests.extend.filter(({ upload }) => upload).length;
    const before = attempts();
    await until(() => attempts() > before + 1);
    await results.unblock(topic);
    await running;
    assert.deepEqual([(await results.messages()).map((message) => message.size), requests.release], [[size], []]);
  });

  test(`a stop gives back a job whose ${step} waits for the result topic`, async () => {
    const { consumer, results, requests, warnings } = await setUpJobs(["a"]);
    const worker = consumer({ handler: () => results.block().then(() => new Result(new Uint8Array(size))), drain_timeout: 600 });
    const running = worker.run();
    await until(() => warnings.length > 0);
    worker.stop();
    await running;
    assert.deepEqual(requests.release.map(({ count_delivery }) => count_delivery), [false]);
  });
}

test("a late ack keeps its result, also if the consumer's own poll has claimed the message again", async () => {
  const { fetch, suspend } = suspension();
  const { consumer, results, expire } = await setUpJobs(["a"]);
  const handler = async ({ attempt }: Message): Promise<Result> => {
    if (attempt === 1) await suspend(expire);
    return new Result(`attempt ${attempt}`);
  };
  await consumer({ handler, concurrency: 2, wait: 20 }, new Client(endpoint, { token, fetch })).run();
  assert.deepEqual(await results.stored(), ["attempt 1"]);
});

test("a late ack with a result precedes the next claim", async (t) => {
  const { consumer, results } = await setUpJobs(["a"]);
  const actions: string[] = [];
  const url = await proxy(t, (request, response, forward) => {
    actions.push(request.url!.split("/").at(-1)!);
    return actions.join() === "s,claims,ack" ? response.writeHead(502).end() : forward();
  });
  await consumer({ handler: () => (advance(VISIBILITY + 1), new Result("late")) }, new Client(url, { token })).run();
  assert.deepEqual([actions, await results.stored()], [["s", "claims", "ack", "ack", "claims"], ["late"]]);
});

test("a source whose results wait leaves the slots to the others", async (t) => {
  const { client, topic, results } = await setUpJobs(["a1", "a2"]);
  const low = await setUp();
  const [handled, warnings] = [[] as string[], [] as unknown[]];
  const handler = async (message: Message): Promise<Result | undefined> => {
    if (handled.push(`${message.body}`) === 1) await results.block();
    return message.topic === topic ? echo(message) : undefined;
  };
  const sources = [topic, low.topic].map((name) => ({ topic: name, subscription: "s" }));
  const worker = new PriorityConsumer(client, sources, { handler, wait: 0.1, warn: (error) => warnings.push(error) });
  t.after(() => worker.stop());
  const running = worker.run();
  await until(() => warnings.length > 0);
  low.producer.send("low");
  await low.seal();
  await until(() => handled.includes("low"));
  await results.unblock(topic);
  await running;
  assert.deepEqual((await results.stored()).toSorted(), ["A1", "A2"]);
});

/** Returns the event of a job of an asynchronous trigger. */
async function setUpJob(t: TestContext, config: SubscriptionConfig = {}) {
  const results = await setUpResults();
  const fixture = await setUpTrigger(t, { result_topic: results.name, ...config });
  fixture.producer.send("job");
  const nextEvent = await fixture.queueEvents();
  return { ...fixture, results, event: await nextEvent() };
}

test("a job stores its result", async (t) => {
  const { options, event, results, drained } = await setUpJob(t);
  assert.deepEqual(await lambdaHandler({ ...options, handler: echo })(event), { batchItemFailures: [] });
  await drained();
  assert.deepEqual(await results.stored(), ["JOB"]);
});

test("a job fails if its result is refused", async (t) => {
  const { options, event, requests, failures } = await setUpJob(t, { result_topic: "" });
  await lambdaHandler({ ...options, handler: echo })(event);
  assert.match(requests.release[0].reason, /no_result_topic/);
  assert.equal(failures.length, 1);
});

test("a job extends its claim while the result topic is unavailable", async (t) => {
  const { options, topic, event, results, requests, warnings } = await setUpJob(t);
  // Only the SDK learns of the short timeout, so that the claim cannot really expire.
  event.Records[0].attributes.SpillwayJobTimeout = "19";
  const realFetch = fetch;
  t.mock.method(globalThis, "fetch", (url: string, init: RequestInit) =>
    realFetch(url, url.endsWith("/extend") ? { ...init, body: JSON.stringify({ ...JSON.parse(`${init.body}`), visibility_timeout: VISIBILITY }) } : init),
  );
  await results.block();
  const invocation = lambdaHandler({ ...options, handler: echo })(event);
  await until(() => requests.ack.length >= 2);
  await results.unblock(topic);
  await invocation;
  assert.deepEqual(requests.extend.slice(0, 2).map(({ visibility_timeout }) => visibility_timeout), [19, 30]);
  assert.deepEqual([await results.stored(), warnings.length], [["JOB"], 1]);
});

test("the stop of a webhook gives back a job that waits for the result topic", async (t) => {
  const { options, event, results, requests } = await setUpJob(t);
  await results.block();
  const webhook = new WebhookHandler({ ...options, handler: echo, secret: SECRET, drain_timeout: 0 });
  await webhook.fetch(new Request("http://127.0.0.1/", signed(event)));
  await until(() => requests.ack.length > 0);
  await webhook.stop();
  assert.deepEqual(requests.release.map(({ count_delivery }) => count_delivery), [false]);
});

test("a job that was handed off gets its result from ackJob", async (t) => {
  const { client, topic, options, event, results, warnings, drained } = await setUpJob(t);
  let job!: JobReference;
  const handler = (message: Message): Result => {
    job = handOff(message);
    return new Result("too early");
  };
  await lambdaHandler({ ...options, handler })(event);
  assert.equal(warnings[0].code, "result_ignored");
  await results.block();
  await assert.rejects(new Client(endpoint, { token, retry_for: 0 }).ackJob(job, new Result("refused")), UnavailableError);
  await client.updateSubscription(topic, "s", { result_topic: "" });
  await assert.rejects(client.ackJob(job, new Result("refused")), ConflictError);
  await results.unblock(topic);
  await client.ackJob(job, new Result(new Uint8Array(2 * MIB), { headers: { kind: "large" } }));
  await drained();
  assert.deepEqual((await results.messages()).map(({ size, headers }) => [size, headers.kind]), [[2 * MIB, "large"]]);
});

test("a batch stores its results, and uploads what the response cannot hold", async (t) => {
  const results = await setUpResults();
  const { producer, options, invoke, drained } = await setUpTrigger(t, { result_topic: results.name });
  const sizes: Record<string, number> = { a: 1, b: 2 * MIB, c: MIB, d: MIB, e: MIB, f: MIB, g: MIB, h: MIB };
  for (const body of [...Object.keys(sizes), "plain"]) producer.send(body);
  const handler = ({ body }: Message): unknown => sizes[`${body}`] && new Result(`${body}`.repeat(sizes[`${body}`]), { headers: { job: `${body}` } });
  await invoke(lambdaHandler({ ...options, handler }));
  await drained();
  assert.deepEqual(Object.fromEntries((await results.messages()).map(({ headers, size }) => [headers.job, size])), sizes);
});

test("a batch without an address fails only a result that needs an upload", async () => {
  const failures: unknown[] = [];
  const invoke = withEndpoint(undefined, () => lambdaHandler({ handler: zeros, on_failure: (error) => failures.push(error) }));
  assert.deepEqual(await invoke(eventOf({ body: "3" }, { body: `${MIB + 1}` })), {
    batchItemFailures: [{ itemIdentifier: "m1" }],
    spillwayReleases: [{ itemIdentifier: "m1", reason: `${failures[0]}` }],
    spillwayResults: [{ itemIdentifier: "m0", bodyBase64: "AAAA", headers: { kind: "zeros" } }],
  });
  assert.match(`${failures[0]}`, /must be uploaded.*SPILLWAY_ENDPOINT/);
});

test("a middleware keeps a result unless it returns another", async () => {
  const [result, other] = [new Result("handler"), new Result("middleware")];
  for (const [value, expected] of [[undefined, result], ["ignored", result], [other, other]]) {
    const middleware: Middleware = (_, next) => next().then(() => value);
    assert.equal((await runHandler(() => result, makeMessage(), { middleware: [middleware] })).result, expected);
  }
  assert.deepEqual(await runHandler(() => "text", makeMessage()), { action: "ack" });
});

test("an invalid result fails in the handler", () => {
  assert.throws(() => new Result({ a: 1 } as never), /use Result.json/);
  assert.throws(() => Result.json(undefined), /JSON cannot represent/);
  assert.throws(() => new Result("a", { headers: { n: 1 } as never }), /headers must be/);
  assert.throws(() => new Result("a", { key: "k" } as never), /no option key/);
  assert.throws(() => new Result(Readable.from([])), /needs the option size/);
});
