// Several subscriptions on one pool of handlers.
import assert from "node:assert/strict";
import { test, type TestContext } from "node:test";
import { Client, NotFoundError, PriorityConsumer, Retry, SourceError } from "spillway-mq";
import type { ConsumerOptions, Message, Source, SubscriptionConfig } from "spillway-mq";
import { advance, runIntervals } from "./clock.js";
import { endpoint, proxy, setUp, token, until, watchRequests } from "./support.js";

/** Gives each source a topic of its own. `block` waits for `resume`. */
async function setUpSources(t: TestContext) {
  const { fetch, open } = watchRequests();
  const { client, topic, requests } = await setUp({}, { fetch });
  const sources: Source[] = [];
  const started: Message[] = [];
  let resume!: () => void;
  const resumed = new Promise<void>((resolve) => (resume = resolve));
  const post = (name: string, action: string, body?: Record<string, unknown>) =>
    client.call("POST", `/v1/topics/${topic}.${name}/${action}`, body);
  const send = (name: string, length: number) =>
    post(name, "messages", { messages: Array.from({ length }, (_, i) => ({ body: `${name}${i}`, key: "k" })) });
  const add = async (name: string, count = 0, { weight, ...config }: SubscriptionConfig & { weight?: number } = {}): Promise<void> => {
    sources.push({ topic: `${topic}.${name}`, subscription: name, weight });
    await client.createTopic(`${topic}.${name}`);
    await client.createSubscription(`${topic}.${name}`, name, { visibility_timeout: 600, ...config });
    if (count > 0) await send(name, count);
  };
  const start = (options: Partial<ConsumerOptions> = {}, through = client) => {
    const handler = (message: Message): unknown => {
      started.push(message);
      return options.handler?.(message);
    };
    const consumer = new PriorityConsumer(through, sources, { wait: 20, warn: () => {}, ...options, handler });
    const running = consumer.run();
    const stop = (): Promise<void> => {
      consumer.stop();
      resume();
      return running;
    };
    t.after(() => stop().catch(() => {}));
    return { consumer, running, stop };
  };
  const order = (): string => started.map((message) => message.subscription).join("");
  const bodies = (): string[] => started.map((message) => `${message.body}`);
  return { client, requests, open, sources, started, block: () => resumed, resume, post, send, add, start, order, bodies };
}

test("strict order holds across claims", async (t) => {
  const { add, post, start, order, started, sources } = await setUpSources(t);
  for (const name of "abc") await add(name, 7).then(() => post(name, "seal"));
  const { consumer, running } = start({ max_messages: 2, concurrency: 3 });
  await running;
  assert.equal(order(), "aaaaaaabbbbbbbccccccc");
  assert.equal(started[7].topic, sources[1].topic);
  assert.equal(consumer.health().state, "stopped");
});

test("starts follow the weights", async (t) => {
  const { add, start, order } = await setUpSources(t);
  await add("a", 20, { weight: 4 });
  await add("b", 20, { weight: 1 });
  start({ max_messages: 3 });
  await until(() => order().length === 40);
  assert.equal(order().slice(0, 20), "abaaa".repeat(4));
});

test("an idle source accumulates no credit", async (t) => {
  const { add, send, start, order, block, resume } = await setUpSources(t);
  await add("a", 14, { weight: 1 });
  await add("b", 0, { weight: 1 });
  const { consumer } = start({ max_messages: 1, handler: () => order().length === 10 && block() });
  await until(() => order().length === 10);
  await send("b", 4);
  await until(() => consumer.health().waiting);
  resume();
  await until(() => order().length === 18);
  assert.equal(order().slice(10), "babababa");
});

test("an urgent message overtakes the prefetched ones of a key", async (t) => {
  const { add, send, start, bodies, block, resume } = await setUpSources(t);
  await add("a");
  await add("b", 3, { ordering: "key" });
  const { consumer } = start({ handler: ({ body }) => `${body}` === "b1" && block() });
  await until(() => bodies().length === 2 && consumer.health().waiting === 1);
  await send("a", 3);
  await until(() => consumer.health().waiting === 2);
  resume();
  await until(() => bodies().length === 6);
  assert.equal(bodies().join(" "), "b0 b1 a0 a1 a2 b2");
});

test("a waiting message is given back and keeps its rank", async (t) => {
  const { add, send, start, started, block, resume, requests } = await setUpSources(t);
  await add("a");
  await add("b", 2);
  const { consumer } = start({ handler: block });
  await until(() => started.length);
  await send("a", 1);
  await until(() => consumer.health().waiting);
  advance(300);
  await until(() => requests.release.length && requests.extend.length);
  assert.deepEqual([consumer.health().active, consumer.health().waiting, requests.claims.length], [1, 0, 3]);
  resume();
  await until(() => started.length === 3);
  assert.deepEqual(started.map(({ body, attempt }) => `${body}:${attempt}`), ["b0:1", "a0:1", "b1:1"]);
});

test("a rate-limited message waits for three seconds at most", async (t) => {
  const { add, send, start, order, bodies, block, resume, requests, client, sources } = await setUpSources(t);
  await add("a");
  await add("b", 3);
  const { consumer } = start({ handler: block });
  await until(order);
  // The limit is set while the consumer runs.
  await client.call("PATCH", `/v1/topics/${sources[0].topic}/subscriptions/a`, { rate_limit: { deliveries: 1, period: 3600 } });
  await send("a", 5);
  await until(() => consumer.health().waiting);
  advance(2);
  runIntervals();
  assert.equal(consumer.health().waiting, 1);
  advance(1);
  await until(() => requests.release.length);
  resume();
  await until(() => bodies().includes("b2"));
  assert.equal(order(), "bbb");
});

test("a slowly limited source claims only for a free slot", async (t) => {
  const { add, send, start, order, block, resume, requests, open } = await setUpSources(t);
  await add("a", 0, { rate_limit_per_key: { deliveries: 10, period: 86_400, burst: 10 } });
  await add("b");
  const { consumer } = start({ handler: block });
  await until(() => requests.claims.filter(({ wait }) => wait > 0).length >= 2);
  const known = new Set(Object.keys(requests));
  await send("b", 3);
  await until(() => Object.keys(requests).some((action) => !known.has(action))); // a request that ends a poll is listed under the poll's ID
  const claims = requests.claims.length;
  await until(() => open.length === 0 || requests.claims.length > claims);
  advance(5);
  runIntervals();
  await send("a", 10);
  assert.deepEqual([consumer.health().waiting, requests.claims.length], [0, claims]);
  resume();
  await until(() => order().length === 13);
  assert.deepEqual([order(), requests.release], ["baaaaaaaaaabb", []]);
});

test("a limit of slots keeps the others free", async (t) => {
  const { add, send, start, order, block, resume, sources } = await setUpSources(t);
  await add("a");
  await add("b", 5);
  sources[1].max_concurrency = 2;
  const { consumer } = start({ handler: block, concurrency: 3 });
  await until(() => order().length === 2);
  await send("a", 1);
  await until(() => order().length === 3);
  assert.deepEqual([order(), consumer.health().waiting], ["bba", 0]);
  resume();
  await until(() => order().length === 6);
});

test("a retry keeps the order of a key", async (t) => {
  const { add, start, bodies } = await setUpSources(t);
  await add("a", 4, { ordering: "key" });
  await add("b", 4);
  start({ concurrency: 3, handler: ({ body, attempt }) => `${body}:${attempt}` === "a1:1" && Promise.reject(new Retry(0)) });
  await until(() => bodies().length === 9);
  assert.deepEqual(bodies().filter((body) => body.startsWith("a")), ["a0", "a1", "a1", "a2", "a3"]);
});

for (const action of ["claims", "release"]) {
  test(`a paused source, a failing one, and a hanging ${action} request do not hold up the others`, async (t) => {
    const { add, post, start, order, block } = await setUpSources(t);
    for (const name of ["paused", "failing", "hanging"]) await add(name, 1);
    await add("b", 3);
    await post("paused", "pause");
    let isHanging = false;
    const url = await proxy(t, (request, response, forward) => {
      if (request.url!.endsWith("failing/claims")) return response.writeHead(502).end();
      if (!request.url!.endsWith(`hanging/${action}`)) return forward();
      isHanging = true;
      return block().then(() => forward());
    });
    const { consumer, stop } = start({ handler: (message) => assert.equal(message.subscription, "b") }, new Client(url, { token }));
    await until(() => isHanging);
    await until(() => {
      advance(0.05);
      return order().endsWith("bbb");
    });
    assert.equal(consumer.health().state, "retrying");
    await stop();
  });
}

test("idle sources have one long poll each", async (t) => {
  const { add, start, requests } = await setUpSources(t);
  await add("a");
  await add("b");
  const { consumer, stop } = start();
  await until(() => requests.claims.length >= 4);
  assert.ok(consumer.health().healthy);
  await stop();
  assert.deepEqual(requests.claims.map(({ wait }) => wait).toSorted(), [0, 0, 20, 20]);
});

test("sources share the slots and stall together", async (t) => {
  const { add, start, order, block } = await setUpSources(t);
  await add("a", 1);
  await add("b", 5);
  const { consumer, stop } = start({ handler: block, concurrency: 3, timeout: 0.01 });
  await until(() => consumer.health().state === "stalled");
  await stop();
  assert.equal(order(), "abb");
});

test("a fatal error names its source and drains the others", async (t) => {
  const { client, add, start, order, block, resume, sources, requests } = await setUpSources(t);
  await add("a");
  await add("b", 2);
  const { consumer, running } = start({ handler: block });
  await until(order);
  await client.deleteSubscription(sources[0].topic, "a");
  await until(() => consumer.health().state === "stopping");
  resume();
  await assert.rejects(running, (error) => error instanceof SourceError && error.cause instanceof NotFoundError);
  assert.deepEqual([consumer.health().state, order(), requests.ack.length], ["failed", "b", 1]);
  await assert.rejects(consumer.run(), { topic: sources[0].topic, subscription: "a", message: /subscription a: NotFoundError/ });

  await client.createSubscription(sources[0].topic, "a");
  const again = consumer.run();
  await until(() => order() === "bb");
  consumer.stop();
  await again;
});

test("invalid sources are rejected", () => {
  const a = { topic: "a", subscription: "s" };
  const cases: [Source[], RegExp][] = [
    [[], /non-empty array/],
    [[a, a], /twice/],
    [[{ ...a, topic: "" }], /topic must/],
    [[a, { ...a, topic: "b", weight: 1 }], /every source/],
    [[{ ...a, max_concurrency: 0 }], /max_concurrency must/],
    ...[0, 1.5, 1001].map((weight): [Source[], RegExp] => [[{ ...a, weight }], /weight must/]),
  ];
  for (const [sources, text] of cases) assert.throws(() => new PriorityConsumer(new Client(endpoint), sources, { handler() {} }), text);
});
