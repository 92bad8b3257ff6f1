// A handler that keeps running after an operator has ended its claim.
import assert from "node:assert/strict";
import { test } from "node:test";
import type { Message, SubscriptionConfig } from "spillway-mq";
import { advance } from "./clock.js";
import { setUp, until, watchRequests } from "./support.js";

/** Runs a consumer whose handler hangs on the first delivery of the message "hang". `operate` acts on that message's claim. */
async function setUpHung(config: SubscriptionConfig) {
  const { fetch, receipts } = watchRequests();
  const fixture = await setUp(config, { fetch });
  const started: string[] = [];
  const hang = Promise.withResolvers<void>();
  const handler = async (message: Message): Promise<void> => {
    if (started.push(message.text()) === 1) await hang.promise;
  };
  await fixture.producer.send("hang", { key: "k" });
  const worker = fixture.consumer({ handler, concurrency: 4 });
  const running = worker.run();
  await until(() => started.length > 0);
  const operate = (action: string, fields = {}) =>
    fixture.client.call("POST", `/v1/topics/${fixture.topic}/subscriptions/s/${action}`, { receipts: [receipts[0]], ...fields });
  const end = (): Promise<void> => (hang.resolve(), worker.stop(), running);
  return { ...fixture, worker, receipts, started, operate, end };
}

test("once a hung message is removed, its key moves on in the other slots", async () => {
  const { producer, worker, started, operate, end } = await setUpHung({ ordering: "key" });
  for (const body of ["second", "third"]) await producer.send(body, { key: "k" });
  await operate("ack");
  await until(() => started.length === 3 && worker.health().active === 1);
  assert.deepEqual(started, ["hang", "second", "third"]);
  await end();
});

test("an earlier message that is delivered again waits for the running one of its key", async () => {
  const { client, topic, producer, consumer } = await setUp({ ordering: "key" });
  const ids = await Promise.all(Array.from({ length: 2 }, (_, i) => producer.send(`${i}`, { key: "k" })));
  const events: string[] = [];
  const hang = Promise.withResolvers<void>();
  const handler = async (message: Message): Promise<void> => {
    if (events.push(message.text()) !== ids.length) return;
    await hang.promise;
    events.push("returned");
  };
  const worker = consumer({ handler, concurrency: 4, max_messages: 1 });
  const running = worker.run();
  await until(() => events.length === ids.length);
  await client.call("POST", `/v1/topics/${topic}/subscriptions/s/pending`, { action: "skip", ids: [ids[1].id] }); // a seek would keep the claim
  await client.seek(topic, "s", "earliest");
  await until(() => worker.health().waiting > 0 || events.length > ids.length);
  hang.resolve();
  await until(() => events.length > ids.length + 1);
  worker.stop();
  await running;
  assert.deepEqual(events.slice(0, 4), ["0", "1", "returned", "0"]);
});

for (const ordering of ["none", "key"] as const) {
  test(`with ordering ${ordering}, a hung message that is delivered again is given back, and does not start`, async () => {
    const { receipts, requests, warnings, started, operate, end } = await setUpHung({ ordering });
    await operate("release", { delay: 0, count_delivery: false });
    await until(() => receipts.length > 1);
    advance(201); // the next extension finds the first claim lost
    await until(() => warnings.some(({ code }) => code === "claim_lost"));
    advance(5);
    await until(() => requests.release.length > 1);
    assert.deepEqual([started, requests.release[1].receipts, requests.release[1].count_delivery], [["hang"], [receipts[1]], false]);
    await end();
  });
}
