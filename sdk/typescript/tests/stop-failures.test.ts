// A failure after a stop has begun uses up no attempt.
import assert from "node:assert/strict";
import { test } from "node:test";
import { DeadLetter, type FailedAttempt, type Message, Postpone, Retry, WebhookHandler } from "spillway-mq";
import { makeMessage, runHandler, stopWorker } from "spillway-mq/testing";
import { fakeQueue } from "./job-support.js";
import { setUp } from "./support.js";
import { eventOf, SECRET, signed } from "./trigger-support.js";

type Requests = [string, Record<string, any>][];

const releasesIn = (requests: Requests) => requests.filter(([action]) => action === "release").map(([, fields]) => fields);
const uncounted = (receipt: string, reason: string, delay = 0) => ({ receipts: [receipt], reason, delay, count_delivery: false });
const TIMED_OUT = "HandlerTimeoutError: handler_timeout: the handler exceeded its timeout of 2 s";

function requestIn(mode: string): Request {
  const event = eventOf({ messageId: "a", receiptHandle: "a", attributes: mode === "async" ? { SpillwayJobTimeout: "600" } : {} });
  return new Request("http://fake.invalid", signed(event));
}

test("after a stop, a failure keeps its reason and its delay, and only a dead letter counts", async (t) => {
  const { work, pass, running } = fakeQueue(t, [], ["a", "b", "c", "d"]);
  const worker = await work({ timeout: 2 });
  worker.stop();
  running.a.fail(new Error("broken"));
  running.b.fail(new Retry(9));
  running.c.fail(new DeadLetter("hopeless"));
  const requests = await pass(3);
  running.d.finish();
  requests.push(...(await pass(0.125)));
  const deadLetter = { receipts: ["c"], reason: "hopeless", dead_letter: true };
  assert.deepEqual(releasesIn(requests), [uncounted("a", "Error: broken"), uncounted("b", "retry after 9 s", 9), deadLetter, uncounted("d", TIMED_OUT)]);
  assert.deepEqual(requests.filter(([action]) => action === "extend").map(([, fields]) => fields.count_delivery), [false]);
});

test("a timeout from before the stop counts, and gets no excuse", async (t) => {
  const { work, pass, running } = fakeQueue(t, [], ["a"]);
  const worker = await work({ timeout: 2 });
  await pass(3);
  worker.stop();
  await pass(0);
  running.a.finish();
  assert.deepEqual(await pass(0.125), [["release", { receipts: ["a"], reason: TIMED_OUT }]]);
});

test("a postponement during a stop does not undo an earlier timeout", async (t) => {
  const { work, pass, running } = fakeQueue(t, [], ["a"]);
  const worker = await work({ timeout: 2 });
  await pass(3);
  worker.stop();
  running.a.fail(new Postpone(7));
  assert.deepEqual(releasesIn(await pass(0.125)), [{ receipts: ["a"], reason: TIMED_OUT }]);
});

/** What handlers throw after their cancellation, and the releases that follow. */
const AFTER_DRAIN = [
  { error: new DeadLetter("hopeless"), release: { receipts: ["a"], reason: "hopeless", dead_letter: true } },
  { error: new Retry(9), release: uncounted("a", "retry after 9 s", 9) },
  { error: new Postpone(7), release: uncounted("a", "postponed by the handler", 7) },
  { error: new Error("aborted"), release: uncounted("a", "interrupted by a stop") },
];

for (const { error, release } of AFTER_DRAIN) {
  test(`after drain_timeout, a consumer releases with the reason "${release.reason}"`, async (t) => {
    const { work, pass, running } = fakeQueue(t, [], ["a"]);
    const worker = await work({ drain_timeout: 1, middleware: [(_, next) => next()] });
    worker.stop();
    while (!running.a.message.signal.aborted) await pass(0.125);
    running.a.fail(error);
    assert.deepEqual(releasesIn(await pass(0.25)), [release]);
  });

  for (const mode of ["sync", "async"]) {
    test(`after drain_timeout, a webhook in the mode ${mode} releases with the reason "${release.reason}"`, async (t) => {
      const { client, hooks, handler, pass, running } = fakeQueue(t, [], []);
      const webhook = new WebhookHandler({ client, secret: SECRET, handler, drain_timeout: 1, ...hooks });
      const response = webhook.fetch(requestIn(mode));
      while (!running.a) await pass(0.125);
      const stopped = webhook.stop();
      while (!running.a.message.signal.aborted) await pass(0.125);
      running.a.fail(error);
      const requests = await pass(0.25);
      await stopped;
      if (mode === "async") return assert.deepEqual(releasesIn(requests), [release]);
      const fields = "delay" in release ? { delay: release.delay, countDelivery: false } : { deadLetter: true };
      const spillwayReleases = [{ itemIdentifier: "a", reason: release.reason, ...fields }];
      assert.deepEqual(await (await response).json(), { batchItemFailures: [{ itemIdentifier: "a" }], spillwayReleases });
    });
  }
}

test("a failure just before a stop does not count, and needs no slot meanwhile", async (t) => {
  const { work, pass, running } = fakeQueue(t, [], ["a", "b"]);
  const worker = await work({ concurrency: 1 });
  running.a.fail(new Error("the child was killed"));
  assert.deepEqual([await pass(0), Object.keys(running)], [[], ["a", "b"]]);
  worker.stop();
  assert.deepEqual(releasesIn(await pass(0.375)), [uncounted("a", "Error: the child was killed")]);
});

test("a last attempt that fails because of a stop is no dead letter, and its handler sees the stop", async () => {
  const { client, topic, producer, consumer } = await setUp({ max_deliveries: 1, dead_letter_topic: (await setUp()).topic });
  await producer.send("a");
  const seen: unknown[] = [];
  const handler = (message: Message): void => {
    const { stopSignal } = message;
    seen.push(message.stopping, stopSignal.aborted);
    worker.stop();
    seen.push(message.stopping, stopSignal.aborted, message.signal.aborted);
    stopSignal.throwIfAborted();
  };
  const worker = consumer({ handler, on_failure: (_, { action }: FailedAttempt) => seen.push(action) });
  await worker.run();
  const { messages } = await client.call<{ messages: Message[] }>("POST", `/v1/topics/${topic}/subscriptions/s/claims`);
  assert.deepEqual([seen, messages.map(({ attempt }) => attempt)], [[false, false, true, true, false, "retry"], [1]]);
});

for (const mode of ["sync", "async"]) {
  test(`a failure just before a webhook stops does not count, in the mode ${mode}`, async (t) => {
    const { client, hooks, handler, pass, running } = fakeQueue(t, [], []);
    const webhook = new WebhookHandler({ client, secret: SECRET, handler, ...hooks });
    const response = webhook.fetch(requestIn(mode));
    while (!running.a) await pass(0.125);
    running.a.fail(new Error("broken"));
    await pass(0);
    const stopped = webhook.stop();
    assert.ok(running.a.message.stopping);
    const requests = await pass(0.375);
    await stopped;
    if (mode === "async") return assert.deepEqual(releasesIn(requests), [uncounted("a", "Error: broken")]);
    const spillwayReleases = [{ itemIdentifier: "a", delay: 0, countDelivery: false, reason: "Error: broken" }];
    assert.deepEqual([await (await response).json(), requests], [{ batchItemFailures: [{ itemIdentifier: "a" }], spillwayReleases }, []]);
  });
}

function giveUpAtStop(message: Message): void {
  stopWorker(message);
  message.stopSignal.throwIfAborted();
}

test("the test helpers know stops", async () => {
  const { action, delay } = await runHandler(giveUpAtStop, makeMessage({ last_attempt: true }), { backoff: [60] });
  assert.deepEqual([action, delay], ["retry", 0]);
});

test("the test helpers keep a dead letter of a handler that a stop has cancelled", async () => {
  const message = makeMessage({ signal: AbortSignal.abort() });
  stopWorker(message);
  const { action } = await runHandler(() => Promise.reject(new DeadLetter("hopeless")), message);
  assert.equal(action, "dead_letter");
});
