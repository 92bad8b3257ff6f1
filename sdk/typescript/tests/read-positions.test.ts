// Resuming and stopping a read.
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { json } from "node:stream/consumers";
import { test, type TestContext } from "node:test";
import { Client, type DroppedError, read, type ReadMessage, type RewoundError } from "spillway-mq";
import { collect, proxy, setUp } from "./support.js";

type At = { segment: string; offset: number; history?: string };
type Vectors = {
  valid: { name: string; cursor: string; segments: At[]; position: string }[];
  invalid: { name: string; position: string; error: string }[];
};
const vectors: Vectors = JSON.parse(readFileSync(join(dirname(process.env.CONSUMER_RULES!), "read-positions.json"), "utf8"));
const created_at = "2026-01-01T00:00:00Z";

/** Serves scripted responses by the last element of the path. A request whose reply is undefined hangs. */
async function scripted(t: TestContext, reply: (action: string, url: string) => object | undefined) {
  const requests: Record<string, any[]> = {};
  const url: string = await proxy(t, async (request, response) => {
    const action = new URL(request.url!, "http://127.0.0.1").pathname.split("/").at(-1)!;
    if (request.method === "POST") (requests[action] ??= []).push(await json(request));
    const body = reply(action, url);
    if (body) response.writeHead(200, { "Content-Type": "application/json" }).end(JSON.stringify(body));
  });
  return { client: new Client(url), requests };
}

async function take(messages: AsyncIterable<ReadMessage>, count: number): Promise<ReadMessage[]> {
  const taken = [];
  for await (const message of messages) if (taken.push(message) === count) break;
  return taken;
}

for (const { name, cursor, segments, position } of vectors.valid) {
  test(`the shared position with ${name}`, async (t) => {
    const last = segments.at(-1);
    const granted = segments.map(({ segment }) => ({ segment, offset: 0, history: "new" }));
    const replies: Record<string, object> = {
      follow: { topic_id: "t", cursor, segments: granted, sealed: !last },
      poll: { segments: [last] },
      records: { records: last && [{ id: `${last.segment}-${last.offset - 1}`, created_at }], history: last?.history },
    };
    const { client, requests } = await scripted(t, (action) => replies[action]);
    const [message] = await take(read(client, "orders", { start: `\ufeff${position}\r\n` }), 1);

    assert.deepEqual(requests.follow, [{ cursor }]);
    assert.deepEqual(requests.poll?.[0].segments ?? [], segments);
    assert.equal(message?.position, last && position);
  });
}

test("the shared invalid positions", async (t) => {
  const { client } = await scripted(t, () => ({ segments: [], sealed: true }));
  for (const { name, position, error } of vectors.invalid) {
    await assert.rejects(collect(read(client, "orders", { start: position })), { code: "invalid_argument", message: RegExp(error) }, name);
  }
});

test("a position in a Buffer, or a controller in place of its signal, is rejected before any request", async (t) => {
  const { client, requests } = await scripted(t, () => ({ segments: [], sealed: true }));
  const mistakes: [object, RegExp][] = [
    [{ start: Buffer.from(vectors.valid[0]!.position) }, /^start must be text rather than bytes/],
    [{ signal: new AbortController() }, /^signal must be an AbortSignal/],
  ];
  for (const [options, message] of mistakes) await assert.rejects(collect(read(client, "orders", options)), { name: "TypeError", message });
  assert.deepEqual(requests, {});
});

test("a read resumes exactly across splits and merges", async () => {
  const { client, topic, producer } = await setUp();
  const path = `/v1/topics/${topic}/segments`;
  const sent: string[] = [];
  const seen: ReadMessage[] = [];
  const resume = (count: number): Promise<ReadMessage[]> => take(read(client, topic, { start: seen.at(-1)?.position }), count);
  const sendAndResume = async (count: number): Promise<void> => {
    for (let i = 0; i < 20; i++) void producer.send(`${sent.push(`${sent.length}`) - 1}`, { key: `k${i}` });
    await producer.flush();
    seen.push(...(await resume(count)));
  };
  await sendAndResume(7);
  const { made } = await client.call<{ made: string[] }>("POST", `${path}/${seen[0]!.id.split("-")[0]}/split`, { into: 4 });
  await sendAndResume(22);
  await client.call("POST", `${path}/merge`, { segments: made });
  await sendAndResume(1);
  for (let left = sent.length - seen.length; left > 0; left--) seen.push(...(await resume(1)));

  assert.deepEqual(seen.map((message) => `${message.body}`).toSorted(), sent.toSorted());
  assert.deepEqual(await resume(1), []);
});

test("a resumed read reports dropped messages at once, and refuses another topic", async () => {
  const { client, topic, producer } = await setUp();
  await Promise.all(["a", "b", "c", "d"].map((body) => producer.send(body)));
  const messages = await collect(read(client, topic));
  const start = messages[0]!.position;
  await client.truncateTopic(topic, messages[3]!.id);
  const reports: DroppedError[] = [];
  const rest = await collect(read(client, topic, { start, on_dropped: (error) => reports.push(error) }));

  assert.deepEqual([rest.map((message) => `${message.body}`), reports.map((r) => [r.offset, r.count])], [["d"], [[1, 2]]]);
  await assert.rejects(collect(read(client, (await setUp()).topic, { start })), { code: "topic_replaced", message: /another topic than/ });
});

test("a resumed read reports the segments that a restore has lost", async (t) => {
  const { position, segments } = vectors.valid[1]!;
  const plan = { topic_id: "t", cursor: "c", segments: [segments[1]], sealed: false };
  const { client } = await scripted(t, (action) => (action === "follow" ? plan : { segments: [] }));
  const reports: RewoundError[] = [];
  await collect(read(client, "orders", { start: position, on_rewound: (error) => reports.push(error) }));
  assert.deepEqual(reports.map((r) => r.segment), [segments[2]!.segment]);
});

for (const hanging of ["follow", "poll", "records", "object"]) {
  test(`a signal ends a read that waits for ${hanging}`, async (t) => {
    const stop = new AbortController();
    const { client } = await scripted(t, (action, url) => {
      if (action === hanging) return void stop.abort();
      if (action !== "records") return { topic_id: "t", cursor: "c", segments: [{ segment: "a", offset: 0 }] };
      return { records: [{ id: "a-0", created_at, reference: { format: "payload", url: `${url}/object`, offset: 0, length: 5 } }] };
    });
    assert.deepEqual(await collect(read(client, "orders", { follow: true, signal: stop.signal })), []);
  });
}

test("a signal ends a read within a page, and leaves the current message usable", async () => {
  const { client, topic, producer } = await setUp();
  await Promise.all(["a", "b"].map((body) => producer.send(body)));
  const stop = new AbortController();
  const aborted = [];
  for await (const message of read(client, topic, { follow: true, signal: stop.signal })) {
    stop.abort();
    aborted.push(message.signal.aborted);
  }
  assert.deepEqual(aborted, [false]);
});
