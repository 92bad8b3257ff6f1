// How many messages a consumer claims, when it gives them back, and how it polls.
import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate } from "node:timers/promises";
import { Client, type Consumer, type Message } from "spillway-mq";
import { advance, holdTimers } from "./clock.js";
import { proxy, setUp, token, until } from "./support.js";

test("claims grow for fast handlers, up to the limit", async () => {
  for (const [max_messages, want] of [[undefined, [1, 11, 121, 1000]], [50, [1, 11, 50, 50]]] as const) {
    const { producer, seal, consumer, requests } = await setUp();
    for (let i = 0; i < 140; i++) producer.send("a");
    await seal();
    await consumer({ handler: () => {}, max_messages }).run();
    assert.deepEqual(requests.claims.slice(0, 4).map((claim) => claim.max_messages), want);
  }
});

test("a rate limit bounds the lookahead", async () => {
  const { producer, seal, consumer, requests } = await setUp({ rate_limit: { deliveries: 4, burst: 100 } });
  for (let i = 0; i < 30; i++) producer.send("a");
  await seal();
  await consumer({ handler: () => {} }).run();
  assert.deepEqual(requests.claims.slice(0, 3).map((claim) => claim.max_messages), [1, 3, 3]);
});

test("when a handler turns slow, the waiting messages go back in one request, and claims stay small", async () => {
  const { producer, seal, consumer, requests } = await setUp();
  for (const body of "abcde") producer.send(body);
  await seal();
  const seen: string[] = [];
  const handler = async ({ body, attempt }: Message): Promise<void> => {
    seen.push(`${body}${attempt}`);
    if (`${body}` === "a") return;
    advance(1);
    await until(() => requests.release.length > 0);
  };
  await consumer({ handler }).run();
  assert.deepEqual(seen.toSorted(), ["a1", "b1", "c1", "d1", "e1"]);
  const releases = requests.release.map((request) => ({ ...request, receipts: request.receipts.length }));
  assert.deepEqual(releases, [{ receipts: 3, delay: 0, count_delivery: false }]);
  assert.deepEqual(requests.claims.slice(0, 5).map((claim) => claim.max_messages), [1, 11, 1, 1, 1]);
});

test("messages behind a slow handler of their key stay claimed, and other keys continue", async () => {
  const { producer, seal, consumer, requests } = await setUp({ ordering: "key" });
  await Promise.all(["k1", "k2", "k3"].map((body) => producer.send(body, { key: "k" })));
  const done: string[] = [];
  const handler = async ({ body }: Message): Promise<void> => {
    if (`${body}` === "k1") {
      advance(200);
      producer.send("other", { key: "other" });
      await seal();
      await until(() => done.length > 0 && requests.extend.length > 0);
    }
    done.push(`${body}`);
  };
  await consumer({ handler, concurrency: 3 }).run();
  assert.deepEqual([done, requests.release], [["other", "k1", "k2", "k3"], []]);
});

test("a key that turns slow does not keep the only slot for its whole claim", async () => {
  const { producer, seal, consumer, requests } = await setUp({ ordering: "key" });
  for (const body of "abcde") producer.send(body, { key: "k" });
  await seal();
  const seen: string[] = [];
  const handler = ({ body, attempt }: Message): void => {
    seen.push(`${body}${attempt}`);
    if (`${body}` === "b") advance(1);
  };
  await consumer({ handler }).run();
  assert.deepEqual([seen, requests.release.map(({ receipts }) => receipts.length)], [["a1", "b1", "c1", "d1", "e1"], [3]]);
});

test("acks and extensions complete between handlers that block the event loop", async (t) => {
  holdTimers(1);
  const { producer, seal, consumer } = await setUp();
  for (const body of "abc") producer.send(body);
  await seal();
  const completed: string[] = [];
  const url = await proxy(t, (request, _response, forward) => forward(() => completed.push(request.url!.split("/").at(-1)!)));
  const seen: string[][] = [];
  const handler = (): void => {
    seen.push(completed.splice(0).toSorted());
    advance(250);
  };
  await consumer({ handler, concurrency: 3 }, new Client(url, { token })).run();
  assert.deepEqual(seen.slice(1), [["ack", "extend"], ["ack", "extend"]]);
});

test("where waiting costs money, a batch takes one request, and a stop interrupts the pause", async () => {
  const timers = holdTimers(0.25);
  const batches = [8, 20, 100, 100, 0, 0];
  const fetch: typeof globalThis.fetch = async (url, init) => {
    if (!`${url}`.endsWith("/claims")) return globalThis.fetch(url, init);
    const messages = Array.from({ length: batches.shift()! }, () => ({ id: crypto.randomUUID(), receipt: crypto.randomUUID() }));
    const acked = requests.claims.at(-1)?.ack?.map(() => ({ ok: true }));
    return Response.json({ messages, acked }, { headers: { "Spillway-Poll-Pause": "5" } });
  };
  const { consumer, requests } = await setUp({}, { fetch });
  const worker: Consumer = consumer({ handler: () => (batches.length < 5 ? setImmediate() : undefined), concurrency: 8, wait: undefined });
  const running = worker.run();
  await until(() => batches.length === 1 && timers()[0]?.seconds === 0.25);
  timers()[0].fire();
  await until(() => timers()[0]?.seconds === 0.5);
  worker.stop();
  await running;
  const claims = requests.claims.map(({ wait, ack = [] }) => [wait, ack.length]);
  assert.deepEqual([claims, requests.ack, timers()], [[[0, 0], [2, 8], [2, 20], [2, 100], [2, 100], [0, 0]], [], []]);
});
