// Named and delayed messages, against a server behind a proxy that injects the fault named in the X-Fault header.
import assert from "node:assert/strict";
import { beforeEach, test } from "node:test";
import { Client, ConflictError, InvalidArgumentError, NotFoundError, Producer, read } from "spillway-mq";
import { fromNow } from "./clock.js";
import { endpoint, token } from "./support.js";

const name = "cart/../4 2+%é&=?'";
let faults: string[];
let topic: string;
const options = { token, sign: () => ({ "X-Fault": faults.shift() ?? "" }) };
const client = new Client(endpoint, options);

beforeEach(async () => {
  [faults, topic] = [[], crypto.randomUUID()];
  await client.createTopic(topic, { delays: "allowed", dedup_window: 600 });
});

test("each key of a job queue has its own names", async () => {
  const [queue, text, binary] = [`${topic}.queue`, "a&b +é", new Uint8Array([251, 255])];
  await client.jobQueue(queue);
  await client.replaceNamed(queue, name, "text", { delay: 60, key: text });
  assert.equal((await client.replaceNamed(queue, name, "binary", { delay: 60, key: binary })).replaced, false);
  await assert.rejects(client.cancelNamed(queue, name), /several keys/);
  await assert.rejects(client.cancelNamed(queue, name, { kye: text } as never), /no option kye/);
  assert.equal((await client.getNamed(queue, name, { key: text })).body.toString(), "text");
  assert.equal(await client.cancelNamed(queue, name, { key: binary }), true);
  assert.equal((await client.getNamed(queue, name)).body.toString(), "text");
});

test("replace, get and cancel", async () => {
  assert.equal((await client.replaceNamed(topic, name, new Uint8Array([255]), { delay: 60 })).replaced, false);
  const result = await client.replaceNamed(topic, name, '{"n":2}', { delay: 120, key: "k", headers: { a: "b" }, ttl: 600 });
  assert.equal(result.replaced, true);
  const m = await client.getNamed<{ n: number }>(topic, name);
  assert.deepEqual([m.name, m.key.toString(), m.json().n, m.headers], [name, "k", 2, { a: "b" }]);
  assert.deepEqual([+m.visible_at - +m.created_at, +m.expires_at! - +m.created_at], [120_000, 600_000]);
  assert.equal((await client.getDelayed(topic, result.delayed_id!)).name, name);
  assert.equal(await client.cancelNamed(topic, name), true);
  await assert.rejects(client.getNamed(topic, name), NotFoundError);
  assert.equal(await client.cancelNamed(topic, name), false);
  assert.equal(await client.cancelDelayed(topic, result.delayed_id!), false);
});

test("deliver_at", async () => {
  const due = fromNow(600);
  const producer = new Producer(client, topic);
  assert.throws(() => producer.send("a", { deliver_at: new Date(NaN) }), /deliver_at must be a valid Date/);
  faults = ["lose"];
  const sent = await producer.send("a", { deliver_at: due });
  assert.deepEqual((await client.getDelayed(topic, sent.delayed_id!)).visible_at, due);
  await client.replaceNamed(topic, name, "b", { deliver_at: due });
  assert.deepEqual((await client.getNamed(topic, name)).visible_at, due);
  await assert.rejects(client.replaceNamed(topic, name, "c", { deliver_at: due, ttl: 60 }), /would expire/);
  const overdue = await client.replaceNamed(topic, name, "d", { deliver_at: new Date(0) });
  assert.deepEqual([overdue.replaced, "id" in overdue], [true, true]);
});

test("cancelling in a missing topic fails", async () => {
  await assert.rejects(client.cancelNamed("mistyped", name), { code: "topic_not_found" });
  faults = ["lose"];
  await assert.rejects(client.cancelNamed("mistyped", name), { code: "topic_not_found" });
});

test("cancelling by ID frees the name", async () => {
  const producer = new Producer(client, topic);
  const sent = await producer.send("a", { delay: 60, dedup_id: name });
  await client.cancelDelayed(topic, sent.delayed_id!);
  await producer.send("b", { delay: 60, dedup_id: name });
  assert.equal((await client.getNamed(topic, name)).body.toString(), "b");
});

test("lost responses", async () => {
  faults = ["lose"];
  await client.replaceNamed(topic, "now", "once");
  const bodies = [];
  for await (const m of read(client, topic)) bodies.push(m.body.toString());
  assert.deepEqual(bodies, ["once"]);
  await client.replaceNamed(topic, name, "a", { delay: 60 });
  faults = ["lose"];
  assert.equal(await client.cancelNamed(topic, name), true);
  await assert.rejects(client.getNamed(topic, name), NotFoundError);
});

test("a retry does not hide that the message was delivered", async () => {
  await client.replaceNamed(topic, name, "a", { delay: 0.01 });
  const log = read(client, topic, { follow: true });
  await log.next();
  await log.return();
  faults = ["gateway"];
  assert.equal(await client.cancelNamed(topic, name), false);
  await assert.rejects(client.getNamed(topic, name), ConflictError);
});

test("invalid arguments", async () => {
  for (const invalid of ["", "x".repeat(129)]) await assert.rejects(client.replaceNamed(topic, invalid, "a"), InvalidArgumentError);
  await assert.rejects(client.cancelNamed(topic, 42 as never), /name must be/);
  await assert.rejects(client.replaceNamed(topic, name, {} as never), /JSON.stringify/);
  await assert.rejects(client.replaceNamed(topic, name, "a", { dealy: 1 } as never), /no option dealy; .* delay, deliver_at and ttl/);
});

test("a wrong endpoint", async () => {
  faults = ["gateway"]; // the missing route must not look like the success of this attempt
  await assert.rejects(new Client(`${endpoint}/without/the/route`, options).cancelNamed(topic, name), { code: "route_not_found" });
});
