// Run by `make test SUITE=sdk-typescript`, against a server behind a proxy that injects the fault named in the X-Fault header.
import assert from "node:assert/strict";
import { beforeEach, test } from "node:test";
import { Client, Consumer, DeadLetter, Producer, read, Retry } from "spillway-mq";
import type { ConsumerOptions, DroppedError, Message, SpillwayError } from "spillway-mq";
import { advance, fromNow, holdTimers } from "./clock.js";
import { endpoint, skewDate, token, until, VISIBILITY } from "./support.js";

const client = new Client(endpoint, { token, sign });
let requests: Record<string, Record<string, unknown>[]>; // request bodies, by the last element of the path
let faults: Record<string, string[]>;
let topic: string;

beforeEach(async () => {
  [requests, faults, topic] = [{}, {}, crypto.randomUUID()];
  await client.createTopic(topic, { delays: "allowed", dedup_window: 600 });
});

function sign(_method: string, url: string, body = "{}"): Record<string, string> {
  const action = url.slice(url.lastIndexOf("/") + 1).split("?")[0];
  (requests[action] ??= []).push(JSON.parse(body));
  return { "X-Fault": faults[action]?.shift() ?? "" };
}

/** Produces the bodies, each keyed by its first letter, and seals the topic so that consumers finish. */
async function produceAndSeal(bodies: string[], config = {}): Promise<void> {
  await client.createSubscription(topic, "s", { visibility_timeout: VISIBILITY, ...config });
  const producer = new Producer(client, topic);
  for (const body of bodies) producer.send(body, { key: body[0] });
  await producer.flush();
  await client.call("POST", `/v1/topics/${topic}/seal`);
}

const consumer = (options: ConsumerOptions): Consumer => new Consumer(client, topic, "s", { wait: 0.1, ...options });
const texts = (messages: Message[]): string[] => messages.map((m) => m.body.toString());

async function consumeAll(max_messages?: number): Promise<string[]> {
  const seen: Message[] = [];
  await consumer({ max_messages, handler: (m) => seen.push(m) }).run();
  assert.ok(seen.every((m) => m.attempt === 1));
  return texts(seen);
}

async function readAll(log = read(client, topic)): Promise<Message[]> {
  const messages = [];
  for await (const message of log) messages.push(message);
  return messages;
}

test("retries honor Retry-After and store once", async () => {
  faults.messages = ["throttle", "lose", "gateway", "entry"];
  const timers = holdTimers(1);
  const pause = () => timers().find(({ seconds }) => seconds < 2); // the longer timers are timeouts
  const sent = produceAndSeal(["a"]);
  await until(() => pause() || requests.messages?.length > 1);
  assert.equal(requests.messages.length, 1);
  pause()!.fire();
  await sent;
  assert.deepEqual([requests.messages.length, texts(await readAll())], [5, ["a"]]);
});

test("invalid use and failed requests throw", async () => {
  const unauthorized = new Client(endpoint, { token: "wrong", sign });
  await assert.rejects(unauthorized.createTopic("rejected"), { code: "unauthorized" });
  assert.equal(requests.rejected.length, 1);
  assert.throws(() => new Client("127.0.0.1:8080"), /http:/);
  faults.messages = ["throttle"];
  const impatient = new Client(endpoint, { token, sign, retry_for: 0.5 });
  await assert.rejects(new Producer(impatient, topic).send("a"), { code: "throttled", retry_after: 1 });
  await produceAndSeal(["a"]);
  await assert.rejects(consumeAll(-1), /max_messages/);
});

function* generator(m: Message): Generator<Message> {
  yield m;
}

async function* asyncGenerator(m: Message): AsyncGenerator<Message> {
  yield m;
}

test("a handler that has not run acknowledges nothing", async () => {
  await produceAndSeal(["a", "b"]);
  for (const handler of [generator, asyncGenerator]) await assert.rejects(consumer({ handler }).run(), /generator/);
  assert.deepEqual((await consumeAll()).toSorted(), ["a", "b"]);
});

test("batches fit into a Lambda event", async () => {
  const producer = new Producer(client, topic);
  for (let i = 0; i < 2100; i++) producer.send("", { headers: { json: '"'.repeat(1000) } });
  await producer.flush();
  assert.ok(requests.messages.every((call) => JSON.stringify(JSON.stringify(call)).length < 6_000_000));
});

test("each message of a batch has its own result", async () => {
  const producer = new Producer(client, topic);
  const fields = { key: Buffer.of(254), headers: { größe: "1" }, dedup_id: "d" };
  const good = producer.send(Uint8Array.of(255, 0), fields);
  const [bad, late] = [producer.send("bad", { ttl: -1 }), producer.send("", { delay: 600 })];
  await assert.rejects(producer.flush(), /ttl/);
  await producer.flush();
  await assert.rejects(bad, { code: "invalid_argument" });
  assert.ok((await late).delayed_id);
  assert.ok((await producer.send("again", { dedup_id: "d" })).duplicate);
  const messages = await readAll();
  assert.deepEqual(messages, [{ ...messages[0], ...fields, id: (await good).id, body: Buffer.of(255, 0) }]);
});

test("messages and acks are batched", async () => {
  const bodies = Array.from({ length: 12_000 }, (_, n) => `k${n}`);
  faults = { claims: ["gateway"], ack: ["gateway", "lose"] };
  await produceAndSeal(bodies, { ordering: "key" });
  assert.deepEqual(await consumeAll(10_000), bodies);
  assert.equal(requests.messages.length, 2);
  assert.ok(requests.ack.length < 500);
});

test("large bodies are sent by reference, in order", async () => {
  const bodies = ["k", "k".repeat(33 << 20), ...Array.from({ length: 10 }, (_, n) => `k${n}`.repeat(400_000))];
  faults = { uploads: ["lose"], references: ["lose"], claims: Array(20).fill("by-reference") };
  await produceAndSeal(bodies);
  assert.ok((await consumeAll()).join() === bodies.join());
  assert.ok(texts(await readAll()).join() === bodies.join());
});

test("a slow handler keeps its claim and blocks no other key", async () => {
  await produceAndSeal(["a", "b", "c"], { ordering: "key" });
  const done: string[] = [];
  const handler = async ({ body, signal }: Message): Promise<void> => {
    if (`${body}` === "a") {
      await until(() => done.length === 2);
      for (let extensions = 1; extensions <= 4; extensions++) {
        advance(VISIBILITY / 3);
        await until(() => signal.aborted || requests.extend?.length >= extensions);
      }
    }
    done.push(signal.aborted ? "aborted" : `${body}`);
  };
  await consumer({ handler, concurrency: 3, max_messages: 1 }).run();
  assert.deepEqual([done, requests.extend.map((call) => call.visibility_timeout)], [["b", "c", "a"], Array(4).fill(VISIBILITY)]);
});

test("failures keep the order of a key", async () => {
  await client.createTopic("dead");
  const config = { ordering: "key", max_deliveries: 5, dead_letter_topic: "dead", backoff: [0.1] };
  await produceAndSeal(["k1", "k2", "k3"], config);
  const failures = [new Error("€".repeat(200)), new Retry(0.2), undefined, new DeadLetter("hopeless")];
  const seen: string[] = [];
  const warnings: unknown[] = [];
  const handler = (m: Message): void => {
    const failure = failures[seen.push(`${m.body}/${m.attempt}`) - 1];
    if (failure) throw failure;
  };
  await consumer({ handler, concurrency: 4, warn: (error) => warnings.push(error) }).run();
  assert.deepEqual(seen, ["k1/1", "k1/2", "k1/3", "k2/1", "k3/1"]);
  assert.deepEqual(warnings, failures.filter(Boolean));
  assert.ok(requests.release.some((call) => call.delay === 0.2));
  const [letter] = await readAll(read(client, "dead"));
  assert.ok(Object.values(letter.headers).includes("hopeless"));
});

test("stop releases unhandled messages, and seek replays", async () => {
  await produceAndSeal(["k1", "k2", "k3"]);
  const stopping: Consumer = consumer({ concurrency: 3, handler: () => stopping.stop() });
  await stopping.run();
  const { status } = await client.call<{ status: { in_flight: number } }>("GET", `/v1/topics/${topic}/subscriptions/s`);
  assert.equal(status.in_flight, 0);
  assert.deepEqual(await consumeAll(), ["k2", "k3"]);
  await client.seek(topic, "s", new Date("2020-01-01"));
  assert.equal((await consumeAll()).length, 3);
});

test("a warning reaches the user", async (t) => {
  faults.s = ["warning", "warning"];
  const logged = t.mock.method(console, "warn", () => {});
  const warnings: string[] = [];
  const listening = new Client(endpoint, { token, sign, on_warning: (text) => warnings.push(text) });
  for (const caller of [listening, client, listening]) await caller.createSubscription(topic, "s");
  assert.deepEqual(warnings, ["100% of this will be undone"]);
  assert.deepEqual(logged.mock.calls.flatMap((call) => call.arguments), [`spillway: ${warnings[0]}`]);
});

test("a reader reports dropped messages", async (t) => {
  const logged = t.mock.method(console, "warn", () => {});
  const dropped: DroppedError[] = [];
  const segment = (await new Producer(client, topic).send("a")).id?.split("-")[0];
  const logs = [read(client, topic, { on_dropped: (error) => dropped.push(error) }), read(client, topic)];
  for (const log of logs) await log.next();
  await produceAndSeal(["b", "c", "d"]);
  await client.call("POST", `/v1/topics/${topic}/truncate`, { before: `${segment}-3` });
  for (const log of logs) assert.deepEqual(texts(await readAll(log)), ["d"]);
  assert.deepEqual(dropped.map((e) => [e.topic, e.segment, e.offset, e.count]), [[topic, segment, 1, 2]]);
  assert.deepEqual(logged.mock.calls.flatMap((call) => call.arguments), dropped);
});

test("a reader reports a removed segment", async () => {
  const dropped: DroppedError[] = [];
  await new Producer(client, topic).send("a");
  const log = read(client, topic, { on_dropped: (error) => dropped.push(error) });
  await log.next();
  await produceAndSeal(["b"]);
  faults.records = ["segment-removed"];
  assert.deepEqual(await readAll(log), []);
  assert.deepEqual(dropped.map((e) => [e.offset, e.count]), [[1, undefined]]);
});

async function truncateBeforeRead(_method: string, url: string): Promise<Record<string, string>> {
  if (url.includes("/records?")) await client.call("POST", `/v1/topics/${topic}/truncate`, { before: "latest" });
  return {};
}

test("messages dropped before the first read are not reported", async () => {
  await produceAndSeal(["a"]);
  const truncating = new Client(endpoint, { token, sign: truncateBeforeRead });
  assert.deepEqual(await readAll(read(truncating, topic, { on_dropped: assert.ifError })), []);
});

test("a message that expires while it waits is released unhandled", async (t) => {
  skewDate(t, -86_400);
  const config = { visibility_timeout: 43_200 };
  await client.createSubscription(topic, "s", config);
  const producer = new Producer(client, topic);
  for (const [body, ttl] of Object.entries({ first: 3600, expired: 3600, "in time": 10_800 })) producer.send(body, { ttl });
  await producer.flush();
  await produceAndSeal(["no ttl"], config);
  const handled: Message[] = [];
  const codes: string[] = [];
  const handler = (m: Message): void => {
    if (handled.push(m) === 1) advance(7200);
  };
  await consumer({ handler, concurrency: 4, warn: (error) => codes.push((error as SpillwayError).code) }).run();
  // The two hours have not passed for the server, so it delivers the released message again.
  assert.deepEqual([texts(handled), codes], [["first", "in time", "no ttl", "expired"], ["expired"]]);
  assert.deepEqual(requests.release.map((call) => call.count_delivery), [false]);
});

test("a reader lets the server decide about messages that seem to have expired", async (t) => {
  const setSkew = skewDate(t, -86_400);
  const producer = new Producer(client, topic);
  for (const [body, ttl] of Object.entries({ first: 3600, expired: 3600, "in time": 10_800 })) producer.send(body, { ttl });
  await producer.flush();
  const log = read(client, topic, { on_dropped: () => {} });
  const segment = (await log.next()).value?.id.split("-")[0];
  setSkew(-86_400 + 7200);
  // Truncation stands in for the expiry, because the two hours have not passed for the server.
  await new Client(endpoint, { token }).call("POST", `/v1/topics/${topic}/truncate`, { before: `${segment}-2` });
  assert.deepEqual(texts(await readAll(log)), ["in time"]);
});

test("a reader with a wrong clock estimate loses nothing", async (t) => {
  const producer = new Producer(client, topic);
  for (const body of "abc") producer.send(body, { ttl: 600 });
  await producer.flush();
  t.mock.method(client, "serverTime", () => fromNow(3600));
  assert.deepEqual(texts(await readAll()), ["a", "b", "c"]);
});

test("a log is followed across a split", async () => {
  const producer = new Producer(client, topic);
  producer.send("k0", { key: "k" });
  const { id: start } = await producer.send("k1", { key: "k" });
  const log = read(client, topic, { start, follow: true });
  assert.equal((await log.next()).value?.id, start);
  const rest = readAll(log);
  await client.call("POST", `/v1/topics/${topic}/segments/${start?.split("-")[0]}/split`);
  const bodies = Array.from({ length: 1500 }, (_, n) => `k${n + 2}`);
  await produceAndSeal(bodies);
  assert.deepEqual(texts(await rest), bodies);
});
