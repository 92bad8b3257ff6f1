// Batching, warnings and large bodies.
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { randomBytes } from "node:crypto";
import { createReadStream } from "node:fs";
import { Readable } from "node:stream";
import { buffer } from "node:stream/consumers";
import { test } from "node:test";
import { promisify } from "node:util";
import { Client, type Message, Producer, read } from "spillway-mq";
import { holdTimers } from "./clock.js";
import { collect, proxy, setUp, token, until } from "./support.js";

const large = randomBytes(3 << 19);

test("an idle producer needs no timer, and messages that arrive during a request form the next batch", async () => {
  const { producer, requests } = await setUp();
  producer.send("first");
  for (let i = 0; i < 100; i++) await Promise.resolve(); // no timer can fire meanwhile
  assert.equal(requests.messages.length, 1);
  for (const body of "abc") producer.send(body);
  await producer.flush();
  assert.deepEqual(requests.messages.map((request) => request.messages.length), [1, 3]);
});

test("a linger that the server announces or the user sets is honoured", async (t) => {
  const { client, topic } = await setUp();
  const url = await proxy(t, (_request, _response, forward) => forward(({ headers }) => (headers["spillway-linger"] = "0.75")));
  const announced = new Producer(new Client(url, { token }), topic);
  await announced.send("learns the linger");
  const timers = holdTimers(0.1);
  for (const [producer, linger] of [[announced, 0.75], [new Producer(client, topic, { linger: 0.25 }), 0.25]] as const) {
    const sent = producer.send("a");
    await until(() => timers().length > 0);
    assert.deepEqual(timers().map(({ seconds }) => seconds), [linger]);
    timers()[0].fire();
    await sent;
  }
});

test("an ignored delay is reported once for each topic", async () => {
  const warnings: string[] = [];
  const { client, topic } = await setUp({}, { on_warning: (text) => warnings.push(text) });
  await client.updateTopic(topic, { delays: "ignored" });
  for (let i = 0; i < 2; i++) await new Producer(client, topic).send("a", { delay: 60 });
  assert.equal(warnings.length, 1);
  assert.match(warnings[0], new RegExp(`${topic}: delay_ignored`));
});

test("send rejects values that are not bytes", async () => {
  const { producer } = await setUp();
  for (const value of [{ a: 1 }, [1, 2, 300], 17, null]) assert.throws(() => producer.send(value as never), /TypeError: .*sendJson/);
  assert.throws(() => producer.sendJson(undefined), TypeError);
  assert.throws(() => producer.send(Readable.from([])), /TypeError: .*size/);
});

test("a malformed option fails only its own call", async () => {
  const { producer, bodies, requests } = await setUp();
  const keys = [42, 0, 5n, { id: 1 }].map((key) => ({ key }));
  const headers = [{ n: 1 }, new Headers({ a: "b" }), ["a"], { a: "\ud800" }, { "\ud800": "a" }].map((value) => ({ headers: value }));
  producer.send("first");
  for (const options of [...keys, ...headers, { delay: "5s" }, { delay: NaN }, { ttl: "1" }, { dedup_id: 7 }, { dedupId: "a" }]) {
    assert.throws(() => producer.send("bad", options as never), new RegExp(`TypeError: .*${Object.keys(options)[0]}`));
  }
  assert.throws(() => producer.send("bad", "key" as never), /options of send must be an object/);
  producer.send("absent values", { key: null, ttl: null, headers: { a: undefined }, other: undefined } as never);
  // The server rejects these values, but not the rest of their batch.
  for (const options of [{ ttl: 1e300 }, { dedup_id: "\n" }, { headers: { "": "a" } }]) producer.send("bad", options);
  await assert.rejects(producer.flush(), /ttl/);
  assert.deepEqual([await bodies(), requests.messages.length], [["first", "absent values"], 1]);
});

test("each failed batch is logged in one line, even if on_warning throws", async (t) => {
  t.mock.method(console, "warn", () => {});
  const lines: string[] = [];
  const { client, topic, producer } = await setUp({}, { on_warning: (line) => assert.fail(`line ${lines.push(line)}`) });
  const lost = new Producer(client, `${topic}.absent`);
  for (let i = 0; i < 3; i++) lost.send("secret");
  await until(() => lines.length > 0);
  for (const ttl of [-1, 60, -1]) producer.send("secret", { ttl });
  await until(() => lines.length > 1);
  await assert.rejects(lost.send("secret"), { code: "topic_not_found" });
  assert.match(lines[0], new RegExp(`^topic ${topic}.absent: failed to send 3 message.*topic_not_found`));
  assert.match(lines[1], new RegExp(`^topic ${topic}: failed to send 2 message.*ttl`));
  assert.deepEqual([lines.length, /secret|\n/.test(lines.join())], [3, false]);
});

test("every flush fails for an earlier message that fails while it waits", async () => {
  const { producer } = await setUp({}, { on_warning: () => {} });
  const before = producer.flush();
  producer.send("bad", { ttl: -1 }).catch(() => {});
  const first = producer.flush();
  producer.send("good");
  const results = await Promise.allSettled([before, first, producer.flush()]);
  assert.deepEqual(results.map(({ status }) => status), ["fulfilled", "rejected", "rejected"]);
  await producer.flush();
});

test("a flush reports an earlier failure only if nobody has seen it", async () => {
  const { producer } = await setUp({}, { on_warning: () => {} });
  await assert.rejects(producer.send("seen", { ttl: -1 }));
  await producer.flush();

  const seen = producer.send("seen", { ttl: -1 });
  producer.send("unseen", { dedup_id: "\n" });
  await assert.rejects(seen);
  await assert.rejects(producer.flush(), /dedup_id/);
  await producer.flush();
});

test("a flush neither waits nor fails for later messages", async () => {
  const { producer } = await setUp({}, { on_warning: () => {} });
  const unfinished = new Readable({ read() {} });
  producer.send("earlier");
  const flushed = producer.flush();
  producer.send("bad", { ttl: -1 });
  producer.send(unfinished, { size: 0 });
  await flushed;
  unfinished.push(null);
  await assert.rejects(producer.flush(), /ttl/);
});

test("a process that exits says how many messages are unsent", async () => {
  const { topic } = await setUp();
  const script = `
    import { Client, Producer } from "spillway-mq";
    const client = new Client(process.env.SPILLWAY_ENDPOINT, { token: process.env.SPILLWAY_TOKEN });
    await new Producer(client, "${topic}").send("stored");
    const producer = new Producer(client, "late");
    for (const body of "ab") producer.send(body);
    process.exit();`;
  const { stderr } = await promisify(execFile)(process.execPath, ["--input-type=module", "--eval", script]);
  assert.match(stderr, /^spillway: topic late: the process is exiting with 2 unsent message.*\n$/);
});

test("a stream that fails before it is read fails only its message", async () => {
  const { producer, bodies } = await setUp();
  const sent = [5, large.length].map((size) => producer.send(createReadStream("no such file"), { size }));
  for (const result of sent) await assert.rejects(result, { code: "ENOENT" });
  await producer.send("next");
  assert.deepEqual(await bodies(), ["next"]);
});

test("after a proxy's 413, batches shrink and a single body goes by reference", async (t) => {
  const { topic, bodies } = await setUp();
  let references = 0;
  const url = await proxy(t, (request, response, forward) => {
    if (request.url?.endsWith("/references")) references++;
    if (request.method !== "POST" || Number(request.headers["content-length"]) <= 10_000) return forward();
    request.resume().on("end", () => response.writeHead(413).end("<h1>Too large</h1>"));
  });
  const producer = new Producer(new Client(url, { token }), topic);
  const sent = [1000, 20_000, ...Array(20).fill(1000)].map((size, i) => `${i}`.padEnd(size));
  for (const body of sent) producer.send(body, { key: "k" });
  await producer.flush();
  assert.deepEqual([await bodies(), references], [sent, 1]);
});

test("Blobs and streams are sent in order, and small ones inline", async () => {
  const { client, topic, producer, requests } = await setUp();
  const reused = Buffer.from(large);
  for (const bytes of [large, Buffer.from("small")]) {
    producer.send(new Blob([bytes]), { key: "k" });
    producer.send(new Blob([bytes]).stream(), { key: "k", size: bytes.length });
    producer.send(Readable.from([bytes.subarray(0, 2), bytes.subarray(2)]), { key: "k", size: bytes.length });
  }
  producer.send(reused, { key: "k" });
  reused.fill(0);
  await producer.flush();
  const received = (await collect(read(client, topic))).map(({ body }) => (body.equals(large) ? "large" : `${body.subarray(0, 9)}`));
  const references = requests.references.flatMap((request) => request.references);
  assert.deepEqual([received.join(" "), references.length], ["large large large small small small large", 4]);
});

test("a stream of the wrong size fails, and the next message does not", async () => {
  const { producer, bodies } = await setUp();
  for (const size of [5, large.length - 1, large.length + 1]) {
    await assert.rejects(producer.send(Readable.from([large]), { size }), RangeError);
  }
  await producer.send("next");
  assert.deepEqual(await bodies(), ["next"]);
});

test("with download: false, a body is streamed, and a broken download resumes", async (t) => {
  const { producer, seal, consumer, warnings } = await setUp();
  producer.send(large);
  await seal();
  const [ranges, chunks] = [[] as unknown[], [] as Uint8Array[]];
  const url = await proxy(t, (request, response, forward) => {
    request.headers["x-fault"] = request.url?.endsWith("/claims") ? "by-reference" : "";
    if (!request.headers.range || ranges.push(request.headers.range) > 1) return forward();
    return forward(async (upstream) => {
      response.writeHead(206, upstream.headers).write((await buffer(upstream)).subarray(0, 1000));
      await until(() => Buffer.concat(chunks).length === 1000);
      response.destroy();
    });
  });
  const handler = async (message: Message): Promise<void> => {
    worker.stop();
    assert.deepEqual([message.size, ranges], [large.length, []]);
    assert.throws(() => message.body, /message.stream/);
    for await (const chunk of message.stream()) chunks.push(chunk);
    assert.ok(large.equals(await message.bytes()) && large.equals(message.body) && large.equals(await buffer(message.stream())));
  };
  const worker = consumer({ handler, download: false }, new Client(url, { token }));
  await worker.run();
  assert.deepEqual(warnings, []);
  assert.ok(large.equals(Buffer.concat(chunks)));
  assert.deepEqual(ranges, [0, 1000, 0].map((start) => `bytes=${start}-${large.length - 1}`));
});
