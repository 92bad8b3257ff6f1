// What calls report, and what their retries change, after an attempt has failed.
import assert from "node:assert/strict";
import { once } from "node:events";
import { type AddressInfo, createServer } from "node:net";
import { beforeEach, test } from "node:test";
import { Client, ConflictError, NotFoundError, Producer, read, type SendOptions } from "spillway-mq";
import { fromNow } from "./clock.js";
import { collect, endpoint, token } from "./support.js";

const other = new Client(endpoint, { token });
let topic: string;
let attempts: number;

beforeEach(async () => {
  topic = crypto.randomUUID();
  await other.createTopic(topic, { delays: "allowed" });
});

/** Returns a client whose first attempt meets a fault, and that calls `beforeRetry` before its second attempt. */
function failing(fault: string, beforeRetry?: () => Promise<unknown>): Client {
  attempts = 0;
  const sign = async () => {
    if (++attempts === 2) await beforeRetry?.();
    return { "X-Fault": attempts === 1 ? fault : "" };
  };
  return new Client(endpoint, { token, sign });
}

const send = (body: string, options?: SendOptions) => new Producer(other, topic).send(body, options);

const bodies = async (name = topic) => (await collect(read(other, name))).map(({ body }) => `${body}`);

async function assertUnknown(call: Promise<unknown>, wantedAttempts: number): Promise<void> {
  await assert.rejects(call, { code: "outcome_unknown", retryable: false });
  assert.equal(attempts, wantedAttempts);
}

test("a cancel of nothing reports no success", async () => {
  const id = (await send("a", { delay: 600 })).delayed_id!;
  assert.equal(await failing("lose").cancelDelayed(topic, id), true);
  for (const fault of ["gateway", "lose"]) {
    assert.equal(await failing(fault).cancelNamed(topic, "unused"), false);
    assert.equal(await failing(fault).cancelDelayed(topic, id), false);
  }
});

test("a retried cancel keeps a newer message", async () => {
  for (const wasWaiting of [false, true]) {
    const schedule = () => other.replaceNamed(topic, "n", `${wasWaiting}`, { delay: 600 });
    assert.equal(await failing("lose", schedule).cancelNamed(topic, "n"), wasWaiting);
    assert.equal((await other.getNamed(topic, "n")).json(), wasWaiting);
  }
});

test("a delete of nothing succeeds only after an attempt that may have deleted it", async () => {
  await other.createSubscription(topic, "s");
  await failing("lose").deleteSubscription(topic, "s");
  for (const fault of ["throttle", "unavailable"]) await assert.rejects(failing(fault).deleteSubscription(topic, "s"), NotFoundError);
  await failing("lose").deleteTopic(topic);
});

test("a refused connection has no effect", async () => {
  const server = createServer();
  await once(server.listen(0, "127.0.0.1"), "listening");
  const closed = `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
  await once(server.close(), "close");
  const refusedOnce = (addresses = [closed]): Client =>
    new Client(endpoint, { token, fetch: (url, init) => fetch(addresses.pop() ?? url, init as RequestInit) });
  await assert.rejects(refusedOnce().deleteSubscription(topic, "s"), NotFoundError);
  await other.createSubscription(topic, "s");
  await refusedOnce().seek(topic, "s", "latest");
});

test("a failed check of the addresses has no effect", async () => {
  await other.createSubscription(topic, "s");
  const faults = ["gateway", "gateway"];
  await new Client([endpoint, endpoint], { token, sign: () => ({ "X-Fault": faults.pop() ?? "" }) }).seek(topic, "s", "latest");
  assert.deepEqual(faults, []);
});

test("a seek is repeated only to a fixed position", async () => {
  await other.createSubscription(topic, "s");
  const [id, past, future] = [(await send("a")).id!, fromNow(-3600), fromNow(3600)];
  for (const to of ["earliest", id, { [id.slice(0, 16)]: 0 }, 0, past, past.toJSON()]) await failing("lose").seek(topic, "s", to);
  for (const to of ["latest", new Date(), future, future.toJSON()]) await assertUnknown(failing("lose").seek(topic, "s", to), 1);
  await failing("unavailable").seek(topic, "s", "latest");
});

test("a redrive is not started twice", async () => {
  await assertUnknown(failing("lose").startRedrive(topic, { discard: true }), 1);
  assert.equal((await collect(other.listRedrives(topic))).length, 1);
});

test("a conditional update does not conflict with itself", async () => {
  const changes = { default_ttl: 60, if_modified_at: (await other.getTopic(topic)).modified_at };
  await assertUnknown(failing("lose").updateTopic(topic, changes), 2);
  await assert.rejects(failing("unavailable").updateTopic(topic, changes), ConflictError);
  assert.equal(attempts, 2);
});

test("newer messages survive a purge or truncation", async () => {
  await other.createSubscription(topic, "s");
  const calls: ((client: Client) => Promise<unknown>)[] = [
    (client) => client.purgeSubscription(topic, "s"),
    (client) => client.purgeTopic(topic),
    (client) => client.truncateTopic(topic, "latest"),
    (client) => client.truncateTopic(topic, fromNow(86_400)),
  ];
  for (const call of calls) {
    await assertUnknown(call(failing("lose")), 1);
    await call(failing("unavailable"));
  }
  await send("a");
  await failing("lose", () => send("c")).truncateTopic(topic, (await send("b")).id!);
  assert.deepEqual(await bodies(), ["b", "c"]);
});

test("idempotent changes are repeated", async () => {
  const [fork, renamed, link] = [`${topic}.fork`, `${topic}.renamed`, `${topic}.link`];
  await send("a");
  await failing("lose", () => send("b")).forkTopic(topic, fork);
  assert.deepEqual(await bodies(fork), ["a"]);
  assert.equal((await failing("lose").sealTopic(topic)).state, "sealed");
  assert.equal((await failing("lose").renameTopic(topic, renamed)).name, renamed);
  assert.equal((await failing("lose").setLink(link, renamed)).target, renamed);
  await failing("lose").deleteLink(link);
});

test("a rejected retry has an unknown outcome", async () => {
  const id = (await send("a", { delay: 600 })).delayed_id!;
  const calls: ((client: Client) => Promise<unknown>)[] = [
    (client) => client.editDelayed(topic, id, { body: "b" }),
    (client) => client.forkTopic(topic, `${topic}.fork`),
    (client) => client.setLink(`${topic}.link`, topic),
    (client) => client.sealTopic(topic),
  ];
  const move = () => other.renameTopic(topic, `${topic}.moved`);
  for (const call of calls) {
    await assertUnknown(call(failing("lose", move)), 2);
    await assert.rejects(call(failing("unavailable")), NotFoundError);
    await other.renameTopic(`${topic}.moved`, topic);
  }
  await assertUnknown(failing("lose", () => other.createTopic(topic)).renameTopic(topic, `${topic}.old`), 2);
});

test("a reference is stored once", async () => {
  for (const fault of ["lose", "entry"]) await failing(fault).reference(topic, await other.upload(topic, fault));
  assert.deepEqual(await bodies(), ["lose", "entry"]);
});
