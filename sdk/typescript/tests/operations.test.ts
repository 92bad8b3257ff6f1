// The typed calls for uploads, delayed messages, peeking, and the life cycle of a topic.
import assert from "node:assert/strict";
import { Readable } from "node:stream";
import { beforeEach, test } from "node:test";
import { Client, ConflictError, InvalidArgumentError, NotFoundError, Producer, SpillwayError } from "spillway-mq";
import type { PeekOptions, SendOptions } from "spillway-mq";
import { fromNow } from "./clock.js";
import { collect, endpoint, token, VISIBILITY } from "./support.js";

const client = new Client(endpoint, { token });
let topic: string;

beforeEach(async () => {
  topic = crypto.randomUUID();
  await client.createTopic(topic, { delays: "allowed" });
});

const send = (body: string, options?: SendOptions) => new Producer(client, topic).send(body, options);
const schedule = async (i: number) => (await send(`${i}`, { delay: 600 + 60 * i, headers: { a: "b" } })).delayed_id!;
const peek = async (options?: PeekOptions, name = topic) => (await collect(client.peek(name, options))).map(({ body }) => `${body}`);

async function claim(): Promise<{ body: string; attempt: number }[]> {
  return (await client.call<{ messages: [] }>("POST", `/v1/topics/${topic}/subscriptions/s/claims`, {})).messages;
}

test("upload and reference", async () => {
  const large = "x".repeat(9 << 20);
  const uploads = [];
  for (const body of ["é", new Uint8Array(), new Blob([large])]) uploads.push(await client.upload(topic, body));
  uploads.push(await client.upload(topic, Readable.from([Buffer.from("abc")]), { size: 3 }));
  assert.deepEqual(uploads.map(({ size }) => size), [2, 0, 9 << 20, 3]);
  assert.deepEqual(await peek(), []);
  const ids = [];
  for (const upload of uploads) ids.push((await client.reference(topic, upload, { key: "k", headers: { a: "b" } })).id!);
  assert.deepEqual(await peek(), ["é", "", large, "abc"]);
  const message = await client.getMessage(topic, ids[2]!);
  assert.deepEqual([`${message.key}`, message.headers, message.body.length], ["k", { a: "b" }, 9 << 20]);
});

test("options and errors of a reference", async () => {
  await client.updateTopic(topic, { dedup_window: 600 });
  const upload = await client.upload(topic, "a");
  await assert.rejects(client.reference(topic, { ...upload, size: 2 }), SpillwayError);
  await assert.rejects(client.reference(topic, upload.name as never), /the result of upload/);
  await assert.rejects(client.reference(topic, upload, { dealy: 1 } as never), /no option dealy/);
  await assert.rejects(client.upload(topic, Readable.from([])), /size/);
  const sent = await client.reference(topic, upload, { delay: 120, ttl: 600, dedup_id: "n" });
  const m = await client.getNamed(topic, "n");
  assert.deepEqual([m.delayed_id, `${m.body}`], [sent.delayed_id, "a"]);
  assert.deepEqual([+m.visible_at - +m.created_at, +m.expires_at! - +m.created_at], [120_000, 600_000]);
});

test("list, edit and cancel delayed messages", async () => {
  const [first, second, third] = [await schedule(0), await schedule(1), await schedule(2)];
  const list = () => collect(client.listDelayed(topic));
  const edited = await client.editDelayed(topic, third, { delay: 300 });
  assert.deepEqual([+edited.visible_at - +edited.created_at, edited.expires_at], [300_000, undefined]);
  await client.editDelayed(topic, first, { body: new Uint8Array([255]) });
  await client.editDelayed(topic, second, { body: "", headers: {} });
  assert.deepEqual((await list()).map((m) => [[...m.body], m.headers]), [[[50], { a: "b" }], [[255], { a: "b" }], [[], {}]]);
  assert.equal(await client.cancelDelayed(topic, third), true);
  assert.deepEqual((await list()).map((m) => m.delayed_id), [first, second]);
  await assert.rejects(client.editDelayed(topic, third, { body: "late" }), NotFoundError);
  await assert.rejects(client.editDelayed(topic, first, {}), InvalidArgumentError);
  await assert.rejects(client.editDelayed(topic, first, { body: {} as never }), /JSON.stringify/);
});

test("an edit is refused if the message has changed, or if its delay has passed", async () => {
  const { delayed_id, version } = await client.getDelayed(topic, await schedule(0));
  await client.editDelayed(topic, delayed_id, { body: "b", if_version: version });
  await assert.rejects(client.editDelayed(topic, delayed_id, { body: "c", if_version: version }), { code: "precondition_failed" });
  await assert.rejects(client.editDelayed(topic, delayed_id, { delay: 0.001 }), /already passed/);
  assert.equal(`${(await client.getDelayed(topic, delayed_id)).body}`, "b");
});

test("a damaged entry is listed with its error", async () => {
  const entry = { delayed_id: "id", visible_at: "2031-02-03T10:00:00.000Z", size: 0 };
  const messages = [{ ...entry, error: { code: "corrupt", message: "damaged" } }, { ...entry, body: "a" }];
  const listed = await collect(new Client(endpoint, { fetch: async () => Response.json({ messages }) }).listDelayed(topic));
  assert.deepEqual(listed.map((m) => [m.error?.code, `${m.body}`]), [["corrupt", ""], [undefined, "a"]]);
  assert.throws(() => listed[0]!.json(), /damaged/);
});

test("deliver_at is sent as a time", async () => {
  let sent = "";
  const fetch = async (_url: unknown, init: { body?: unknown }) => {
    sent = String(init.body);
    return new Response("", { status: 400 });
  };
  const mocked = new Client(endpoint, { fetch });
  for (const call of [
    (time: Date) => mocked.reference(topic, { name: "o", size: 1 }, { deliver_at: time }),
    (time: Date) => mocked.editDelayed(topic, "id", { deliver_at: time }),
  ]) {
    await assert.rejects(call(new Date("2031-02-03T12:00:00+02:00")), InvalidArgumentError);
    assert.match(sent, /\{"deliver_at":"2031-02-03T10:00:00.000Z"/);
    await assert.rejects(call(new Date(Number.NaN)), /valid Date/);
  }
});

test("listings follow their pages", async () => {
  const messages = Array.from({ length: 240 }, (_, i) => ({ body: `${i}`, delay: 600 * (i % 2) }));
  await client.call("POST", `/v1/topics/${topic}/messages`, { messages });
  assert.equal(new Set((await collect(client.listDelayed(topic))).map((m) => m.delayed_id)).size, 120);
  assert.deepEqual(await peek(), messages.filter(({ delay }) => !delay).map(({ body }) => body));
});

test("peek selects messages", async () => {
  await client.createSubscription(topic, "s", { filter: { headers: { kind: ["a:1"] } } });
  const key = new Uint8Array([251, 255]);
  await send("one", { key });
  const second = await send("two", { headers: { kind: "a:1" } });
  await send("three + 3", { key: "k" });
  const cases: [PeekOptions, string[]][] = [
    [{ key }, ["one"]],
    [{ header: ["kind", "a:1"] }, ["two"]],
    [{ subscription: "s" }, ["two"]],
    [{ text: "E + 3" }, ["three + 3"]],
    [{ newest_first: true }, ["three + 3", "two", "one"]],
    [{ segment: second.id!.slice(0, 16), offset: 1 }, ["two", "three + 3"]],
    [{ from: fromNow(3600) }, []],
  ];
  for (const [options, wanted] of cases) assert.deepEqual(await peek(options), wanted);
  assert.deepEqual((await claim()).map(({ attempt }) => attempt), [1]);
  await assert.rejects(peek({ txet: "a" } as never), /no option txet/);
});

test("pause and resume", async () => {
  await client.createSubscription(topic, "s", { visibility_timeout: VISIBILITY });
  for (const [pause, resume] of [
    [() => client.pauseTopic(topic), () => client.resumeTopic(topic)],
    [() => client.pauseSubscription(topic, "s"), () => client.resumeSubscription(topic, "s")],
  ] as const) {
    await send("a");
    await pause();
    assert.equal((await claim()).length, 0);
    await resume();
    assert.equal((await claim()).length, 1);
  }
});

test("purge and truncate", async () => {
  await client.createSubscription(topic, "s");
  const [, second] = [await send("a"), await send("b"), await send("c"), await send("later", { delay: 600 })];
  await client.truncateTopic(topic, fromNow(-3600));
  await client.truncateTopic(topic, second.id!);
  assert.deepEqual(await client.purgeSubscription(topic, "s"), { purged: 2 });
  assert.deepEqual([await claim(), await peek()], [[], ["b", "c"]]);
  assert.deepEqual(await client.purgeTopic(topic), { purged: 3 });
  assert.deepEqual([await peek(), await collect(client.listDelayed(topic))], [[], []]);
});

test("seal", async () => {
  const dead = `${topic}.dead`;
  await client.createTopic(dead);
  await client.createSubscription(topic, "s", { max_deliveries: 1, dead_letter_topic: dead });
  await send("later", { delay: 600 });
  await assert.rejects(client.sealTopic(topic, { deadLetter: true } as never), /no option deadLetter; it takes dead_letter$/);
  assert.equal((await client.sealTopic(topic)).state, "sealed");
  assert.deepEqual(await peek({}, dead), []);
  await assert.rejects(client.replaceNamed(topic, "n", "a"), ConflictError);
  await client.sealTopic(topic, { dead_letter: true });
  assert.deepEqual(await peek({}, dead), ["later"]);
});

test("fork, rename and link", async () => {
  const [whole, part, old, link] = [`${topic}.whole`, `${topic}.part`, `${topic}.old`, `${topic}.link`];
  const [, second] = [await send("a"), await send("b")];
  assert.equal((await client.forkTopic(topic, whole)).name, whole);
  await client.forkTopic(topic, part, { at: second.id! });
  await assert.rejects(client.renameTopic(topic, part), ConflictError);
  await client.renameTopic(topic, old, { leave_link: true });
  assert.equal((await client.getLink(topic)).target, old);
  for (const [target, bodies] of [[whole, ["a", "b"]], [part, ["a"]]] as const) {
    assert.deepEqual(await client.setLink(link, target), await client.getLink(link));
    assert.deepEqual(await peek({}, link), bodies);
  }
  await client.deleteLink(link);
  await assert.rejects(client.getLink(link), NotFoundError);
});
