// Stopping a consumer, also while the server is away or a handler hangs.
import assert from "node:assert/strict";
import { once } from "node:events";
import { test } from "node:test";
import { Client, type Consumer, type Message } from "spillway-mq";
import { advance, heldTimer, runIntervals } from "./clock.js";
import { fireTimer, type Intercept, proxy, setUp, token, until } from "./support.js";

const hang: Intercept = () => {};
const disconnect: Intercept = (_request, response) => response.destroy();
// A consumer that used this retry period after a stop would hang its test.
const patient = { token, retry_for: 600 };

test("a stop ends its long poll, and repeats that request if it overtakes the poll", async (t) => {
  const { consumer, warnings } = await setUp();
  const ended: unknown[] = [];
  let pollId: unknown;
  const url = await proxy(t, async (request, response, forward) => {
    if (request.method === "GET") return forward();
    if (request.method === "DELETE") {
      ended.push(request.url?.split("/polls/")[1]);
      return forward();
    }
    pollId = request.headers["spillway-poll-id"];
    worker.stop();
    await until(() => ended.length >= 2);
    response.end('{"messages": []}');
  });
  const worker: Consumer = consumer({ handler: assert.ifError, wait: 20 }, new Client(url, patient));
  await worker.run();
  assert.deepEqual([ended.slice(0, 2), warnings], [[pollId, pollId], []]);
});

test("with a server that cannot end a poll, a stop releases what the poll returns", async (t) => {
  const { client, topic, producer, consumer, warnings } = await setUp();
  await producer.send("a");
  let rejected = 0;
  const url = await proxy(t, async (request, response, forward) => {
    if (request.method === "DELETE") return response.writeHead(404).end(() => rejected++);
    if (!request.url?.endsWith("/claims")) return forward();
    return forward(() => {
      worker.stop();
      return until(() => rejected > 0);
    });
  });
  const worker: Consumer = consumer({ handler: assert.ifError }, new Client(url, patient));
  await worker.run();
  const { messages } = await client.call<{ messages: Message[] }>("POST", `/v1/topics/${topic}/subscriptions/s/claims`);
  assert.deepEqual([messages.map(({ attempt }) => attempt), rejected, warnings], [[1], 1, []]);
});

test("drain_timeout releases the message of a cancelled handler uncounted, and leaves that of a hung one claimed", async () => {
  const { producer, consumer, requests, warnings } = await setUp();
  await Promise.all([producer.send("returns"), producer.send("hangs")]);
  const failures: unknown[] = [];
  const worker = consumer({
    handler: ({ body, signal }) => (`${body}` === "hangs" ? new Promise(() => {}) : once(signal, "abort")),
    concurrency: 2,
    drain_timeout: 0.01,
    on_failure: (error) => failures.push(error),
  });
  const running = worker.run();
  await until(() => worker.health().active === 2);
  worker.stop();
  assert.equal(worker.health().state, "stopping");
  await until(() => requests.release.length > 0);
  advance(6); // while the consumer runs, this would fail the attempt of a cancelled handler
  runIntervals();
  await fireTimer(1); // the time that a cancelled handler has to return
  await running;
  assert.deepEqual(requests.release.map(({ receipts, ...fields }) => [receipts.length, fields]), [[1, { reason: "interrupted by a stop", delay: 0, count_delivery: false }]]);
  assert.deepEqual(warnings.map(({ code, details }) => [code, details.count]), [["drain_timeout", 2], ["unsettled", 1]]);
  assert.deepEqual([failures, requests.ack, worker.health().state], [[], [], "stopped"]);
});

test("a stop ends the startup, whose first failure is reported with the address", async (t) => {
  const { consumer, warnings } = await setUp();
  for (const outage of [disconnect, hang]) {
    let attempts = 0;
    const url = await proxy(t, (...args) => (attempts++, outage(...args)));
    const worker = consumer({ handler: assert.ifError }, new Client(url, patient));
    const running = worker.run();
    await until(() => attempts >= (outage === hang ? 1 : 3));
    worker.stop();
    await running;
    assert.deepEqual(warnings.splice(0).map((error) => error.message.includes(url)), outage === hang ? [] : [true]);
  }
});

test("with a drain_timeout, acks and releases share one deadline, which starts when the handlers have finished", async (t) => {
  for (const outage of [disconnect, hang]) {
    const { producer, consumer, warnings } = await setUp({ ordering: "key" });
    for (const body of ["x warm-up", "y warm-up", "a ok", "b fails", "b waits", "c waits"]) producer.send(body, { key: body[0] });
    await producer.flush();
    let [started, attempts] = [0, 0];
    const url = await proxy(t, (request, response, forward) => {
      if (started < 2) return forward();
      attempts++;
      return outage(request, response, forward);
    });
    const handler = async ({ body }: Message): Promise<void> => {
      if (body.includes("warm-up")) return;
      started++;
      await until(() => started === 2);
      worker.stop();
      if (`${body}` === "b fails") throw new Error("x");
      await until(() => attempts > 0 || heldTimer(10)); // the other message is being released
      assert.ok(!heldTimer(10));
    };
    const failures: unknown[] = [];
    const on_failure = (error: unknown): unknown => failures.push(`${error}`);
    const worker: Consumer = consumer({ handler, concurrency: 2, on_failure, drain_timeout: 600 }, new Client(url, patient));
    const running = worker.run();
    await fireTimer(10);
    await fireTimer(3); // the minimum time for acks after the last claim request
    await running;
    assert.deepEqual([failures, warnings.map(({ code, details }) => [code, details.count])], [["Error: x"], [["unsettled", 4]]]);
  }
});

test("a stop cancels a claim request that hangs, and resends its acks", async (t) => {
  const { client, topic, producer, consumer, warnings } = await setUp();
  await producer.send("a");
  let claims = 0;
  const url = await proxy(t, (request, _response, forward) => (request.url?.endsWith("/claims") && ++claims > 1) || forward());
  const worker = consumer({ handler: () => {} }, new Client(url, patient));
  const running = worker.run();
  await until(() => claims > 1);
  worker.stop();
  await fireTimer(5);
  await running;
  const { status } = await client.getSubscription(topic, "s");
  assert.deepEqual([status.in_flight, status.ready, warnings], [0, 0, []]);
});

test("a stop cancels a download, and releases its message unhandled", async (t) => {
  const { producer, consumer, warnings, client, topic } = await setUp();
  await producer.send(Buffer.alloc(2 << 20));
  const url = await proxy(t, (request, _response, forward) => {
    if (request.url?.endsWith("/claims")) request.headers["x-fault"] = "by-reference";
    return request.headers.range ? worker.stop() : forward();
  });
  const worker: Consumer = consumer({ handler: assert.ifError }, new Client(url, patient));
  await worker.run();
  assert.deepEqual([(await client.getSubscription(topic, "s")).status.ready, warnings], [1, []]);
});

test("by default, an outage is logged in one line", async (t) => {
  const { consumer } = await setUp();
  const logged = t.mock.method(console, "warn", () => {});
  let claims = 0;
  const url = await proxy(t, (request, response, forward) => {
    if (request.method === "GET") return forward();
    if (++claims === 3) worker.stop();
    return response.writeHead(503, { "retry-after": "0.01" }).end();
  });
  const worker: Consumer = consumer({ handler: assert.ifError, warn: undefined }, new Client(url, patient));
  await worker.run();
  assert.equal(logged.mock.callCount(), 1);
  assert.match(logged.mock.calls[0].arguments.join(" "), new RegExp(`^spillway: topic .* UnavailableError: .*${url}.*$`));
});
