// The consumer's defaults, timeouts, middleware and acks.
import assert from "node:assert/strict";
import { once } from "node:events";
import { test } from "node:test";
import { setImmediate } from "node:timers/promises";
import { ClaimLostError, Client, Consumer, DeadLetter, HandlerTimeoutError, Producer, Retry, SKIP } from "spillway-mq";
import type { FailedAttempt, Message, Middleware } from "spillway-mq";
import { advance, holdTimers } from "./clock.js";
import { proxy, setUp, token, until } from "./support.js";

class PaymentError extends Error {}

/** Fails one message with each of the errors in turn, and returns the release requests. */
async function releasesAfter(errors: unknown[], config = {}, options = {}) {
  const { client, topic, producer, seal, consumer, requests, warnings } = await setUp(config);
  producer.send("a");
  await seal();
  let finished = false;
  const handler = (message: Message): void => {
    if (message.attempt <= errors.length) throw errors[message.attempt - 1];
  };
  // End each delay early, as an operator would.
  const retry = () => client.call("POST", `/v1/topics/${topic}/subscriptions/s/pending`, { action: "retry", all: true });
  await Promise.all([consumer({ handler, ...options }).run().finally(() => (finished = true)), until(() => retry().then(() => finished))]);
  return { releases: requests.release.map(({ reason, delay }) => [reason, delay]), warnings };
}

test("a failure has its type as the reason, and a delay that doubles up to ten minutes", async () => {
  const { releases } = await releasesAfter([new TypeError("x"), new PaymentError("y"), new Retry(0), "text", ...Array(7).fill(Error("z"))]);
  assert.deepEqual(releases.slice(0, 4), [["TypeError: x", 1], ["PaymentError: y", 2], ["retry after 0 s", 0], ["text", 8]]);
  assert.deepEqual(releases.slice(9), [["Error: z", 512], ["Error: z", 600]]);
});

test("the subscription's backoff, or an option, replaces the default", async () => {
  for (const [config, options] of [[{ backoff: [5] }, {}], [{}, { default_backoff: false }]]) {
    assert.deepEqual((await releasesAfter([Error("x")], config, options)).releases, [["Error: x", undefined]]);
  }
});

test("a dead letter without a dead-letter topic is reported and retried", async () => {
  const { releases, warnings } = await releasesAfter([new DeadLetter("hopeless")]);
  assert.deepEqual(releases, [["hopeless", undefined], ["hopeless", 1]]);
  assert.equal(warnings.at(-1).code, "dead_letter_unusable");
});

test("a Retry with an invalid delay falls back to the backoff", async () => {
  const { releases, warnings } = await releasesAfter([new Retry(-1), new Retry(NaN)]);
  assert.deepEqual(releases.map(([, delay]) => delay), [-1, 1, 2]);
  assert.equal(warnings[1].code, "invalid_argument");
});

test("a Retry keeps a long delay, and one above the server's limit is reported", async () => {
  const { releases, warnings } = await releasesAfter([new Retry(86_400), new Retry(Infinity)]);
  assert.deepEqual(releases.map(([, delay]) => delay), [86_400, Number.MAX_VALUE, 2]);
  assert.deepEqual(warnings.flatMap((error) => error.code ?? []), ["invalid_argument"]);
});

test("a hook that throws or rejects is logged, and the consumer continues", async (t) => {
  const logged = t.mock.method(console, "warn", () => {});
  for (const name of ["on_failure", "warn"]) {
    for (const hook of [() => assert.fail(), async () => assert.fail()]) {
      logged.mock.resetCalls();
      const { releases } = await releasesAfter([Error("x")], {}, { [name]: hook });
      assert.deepEqual(releases, [["Error: x", 1]]);
      assert.deepEqual(logged.mock.calls.map((call) => call.arguments[0]), [`spillway: the hook ${name} failed:`]);
    }
  }
});

test("a thrown object has a readable reason, without its other fields", async () => {
  const { releases } = await releasesAfter([{ status: 500, token: "secret" }, Object.create(null)]);
  assert.deepEqual(releases.map(([reason]) => reason), ['{"status":500}', "a value that cannot be converted to a string"]);
});

test("on_failure and the default log say which message has failed", async (t) => {
  const errors = [new PaymentError("x"), new DeadLetter("bad input")];
  const seen: [unknown, FailedAttempt][] = [];
  const { warnings } = await releasesAfter(errors, {}, { on_failure: (...args: [unknown, FailedAttempt]) => seen.push(args) });
  const { topic, id } = seen[0][1];
  assert.deepEqual(seen, [
    [errors[0], { topic, subscription: "s", id, jobId: id, attempt: 1, action: "retry" }],
    [errors[1], { topic, subscription: "s", id, jobId: id, attempt: 2, action: "dead_letter" }],
  ]);
  assert.ok(id.endsWith("-0") && !warnings.some((error) => errors.includes(error)));

  const logged = t.mock.method(console, "warn", () => {});
  await releasesAfter(errors, {}, { warn: undefined });
  const [first, second] = logged.mock.calls.map((call) => call.arguments);
  assert.match(first[0], /topic \S+, subscription s: message \w+-0 failed attempt 1 and is released/);
  assert.match(second[0], /attempt 2 and goes to the dead-letter topic/);
  assert.match(first[1], /^PaymentError: x\n +at /);
  assert.equal(second[1], "bad input");
});

test("invalid options are refused before anything is claimed", async () => {
  const { client, topic, consumer } = await setUp();
  const handler = assert.ifError;
  for (const options of [handler, undefined, {}]) assert.throws(() => new Consumer(client, topic, "s", options as never), /handler must/);
  for (const options of [{ concurrency: NaN }, { concurrency: 0 }, { wait: NaN }, { middleware: handler }, { warn: "x" }] as object[]) {
    assert.throws(() => consumer({ handler, ...options }), new RegExp(`TypeError: ${Object.keys(options)[0]} must be`));
  }
  assert.throws(() => new Consumer(client, topic, undefined as never, { handler }), /subscription must be/);
  consumer({ handler, concurrency: Infinity });
});

test("every middleware sees a timeout as a failure", async () => {
  const { producer, consumer, requests } = await setUp();
  await producer.send("a");
  const seen: unknown[] = [];
  const observe: Middleware = (_message, next) => next().then(() => seen.push("success"), (error) => seen.push(error.code));
  const handler = ({ signal }: Message): Promise<unknown> => (worker.stop(), once(signal, "abort"));
  const worker: Consumer = consumer({ handler, timeout: 0.01, middleware: [observe, observe] });
  await worker.run();
  assert.deepEqual([seen, requests.release.length], [["handler_timeout", "handler_timeout"], 1]);
});

test("a timeout aborts the signal and fails the attempt, even if the handler then returns", async () => {
  const { producer, seal, consumer, requests, warnings } = await setUp({ ordering: "key" });
  for (const body of "ab") producer.send(body, { key: "k" });
  await seal();
  const seen: string[] = [];
  const handler = async (message: Message): Promise<void> => {
    if (seen.push(`${message.body}`) > 1) return;
    await once(message.signal, "abort");
    assert.ok(message.signal.reason instanceof HandlerTimeoutError);
    const claims = requests.claims.length;
    await until(() => requests.claims.length > claims);
    seen.push(`${requests.release.length} released`);
  };
  await consumer({ handler, timeout: 0.01, concurrency: 2, default_backoff: false }).run();
  assert.deepEqual(seen, ["a", "0 released", "a", "b"]);
  assert.match(requests.release[0].reason, /^HandlerTimeoutError: .*0.01 s/);
  assert.deepEqual(warnings.map((error) => error.code), ["handler_timeout"]);
  assert.throws(() => consumer({ handler, timeout: 0 }), RangeError);
});

test("a lost claim aborts the signal, and its key waits for the handler", async () => {
  const { client, topic, producer, seal, consumer, requests } = await setUp({ ordering: "key" });
  producer.send("a", { key: "k" });
  await seal();
  holdTimers(5); // the grace period of the cancelled handler
  const events: string[] = [];
  const isClaimedAgain = (): boolean => worker.health().active + worker.health().waiting > 1;
  const handler = async ({ signal }: Message): Promise<void> => {
    if (events.push("start") > 1) return;
    advance(201);
    await until(() => requests.extend.length > 0);
    await client.call("POST", `/v1/topics/${topic}/subscriptions/s/release`, { receipts: requests.extend[0].receipts, delay: 0, count_delivery: false });
    await until(() => events.length > 1 || isClaimedAgain());
    advance(201); // the next extension finds the first claim lost
    await until(() => events.length > 1 || signal.aborted);
    events.push(signal.reason instanceof ClaimLostError ? "lost" : "other");
  };
  const worker: Consumer = consumer({ handler, concurrency: 2 });
  await worker.run();
  assert.deepEqual(events.slice(0, 3), ["start", "lost", "start"]);
});

test("middleware runs outermost first, and sees failures of a typed handler", async () => {
  type Order = { id: number };
  const { client, topic, seal, consumer, requests } = await setUp();
  const orders = new Producer<Order>(client, topic);
  await orders.sendJson({ id: 17 });
  await seal();
  // @ts-expect-error The value is not an Order.
  await assert.rejects(orders.sendJson({ id: "17" }), { code: "topic_sealed" });
  const events: unknown[] = [];
  const named = (name: string): Middleware<Order> => async (message, next) => {
    events.push(name);
    await next(message).catch((error: Error) => events.push(`${name} caught ${error.message}`));
  };
  const handler = (message: Message<Order>): never => {
    events.push(message.json().id + 1, structuredClone(message).attempt);
    throw new Error("x");
  };
  await consumer({ handler, middleware: [named("outer"), named("inner")] }).run();
  assert.deepEqual([events, requests.release], [["outer", "inner", 18, 1, "inner caught x"], []]);
});

test("an attempt waits for a handler that its middleware has not awaited, and fails with it", async () => {
  const careless: Middleware[] = [
    (_message, next) => void next(),
    async (_message, next) => void (next(), await setImmediate()),
    (_message, next) => Promise.race([next(), setImmediate()]).then(() => {}),
    (_message, next) => (next(), Promise.reject(new Error("x"))),
  ];
  for (const middleware of careless) {
    for (const isSlow of [true, false]) {
      const { client, topic, producer, seal, consumer, requests } = await setUp({ ordering: "key" });
      for (const body of "ab") producer.send(body, { key: "k" });
      await seal();
      const events: string[] = [];
      const handler = async ({ body, attempt }: Message): Promise<void> => {
        const fails = `${body}` === "a" && attempt === 1;
        if (fails && isSlow) await client.getTopic(topic);
        events.push(`${body}`);
        if (fails) throw new Error("x");
      };
      const firstOnly: Middleware = (message, next) => (events.length === 0 && message.attempt === 1 ? middleware(message, next) : next());
      await consumer({ handler, middleware: [firstOnly], default_backoff: false }).run();
      assert.deepEqual([events, requests.release[0]?.reason], [["a", "a", "b"], "Error: x"]);
    }
  }
});

test("a middleware that returns before it calls next fails the attempt, and the late call runs no handler", async () => {
  const { producer, seal, consumer, requests, warnings } = await setUp();
  producer.send("a");
  await seal();
  const handled: number[] = [];
  let lateNext!: () => Promise<unknown>;
  const deferring: Middleware = (message, next) => (message.attempt === 1 ? void (lateNext = next) : next());
  await consumer({ handler: ({ attempt }) => handled.push(attempt), middleware: [deferring], default_backoff: false }).run();
  assert.deepEqual([handled, requests.release.length], [[2], 1]);
  assert.match(requests.release[0].reason, /^TypeError: .*without calling next/);

  void lateNext(); // the test fails if this is an unhandled rejection
  await setImmediate();
  await assert.rejects(lateNext(), /after it had returned/);
  assert.deepEqual([handled, warnings.map((error) => /after it had returned/.test(error.message))], [[2], [false, true, true]]);
});

test("a middleware that returns SKIP acknowledges the message without the handler", async () => {
  const { producer, seal, consumer, requests } = await setUp();
  for (const body of "ab") producer.send(body);
  await seal();
  const handled: string[] = [];
  const middleware: Middleware[] = [
    async (_message, next) => void (await next()),
    async ({ body }, next) => (`${body}` === "a" ? SKIP : next()),
  ];
  const handler = ({ body }: Message): unknown => handled.push(`${body}`);
  await consumer({ handler, middleware, warn: assert.ifError }).run(); // it returns only when both messages are acknowledged
  assert.deepEqual([handled, requests.release], [["b"], []]);
});

test("acks are piggybacked on the next claim, and are sent again if it fails", async () => {
  const { producer, seal, consumer, requests, faults } = await setUp();
  for (let i = 0; i < 30; i++) producer.send("a");
  await seal();
  faults.claims = ["", "", "gateway"];
  await consumer({ handler: () => {}, concurrency: 10, max_messages: 10 }).run();
  assert.deepEqual(requests.claims.slice(0, 5).map((claim) => claim.ack?.length), [undefined, 10, 10, undefined, 10]);
  assert.deepEqual(requests.ack, [{ receipts: requests.claims[2].ack }]);
});

test("an ack does not wait for a slow handler", async () => {
  const { producer, seal, consumer, requests } = await setUp();
  for (const body of ["warm-up", "fast", "slow"]) producer.send(body);
  await seal();
  const handler = async ({ body }: Message): Promise<void> => {
    if (`${body}` !== "slow") return;
    advance(0.5);
    await until(() => requests.ack.length > 0);
  };
  await consumer({ handler }).run();
  assert.deepEqual(requests.ack.map((request) => request.receipts.length), [1]);
});

// After a 404, the consumer tries once more with a new URL.
const failedDownloads = [["an outage of the object store", 503, 1, 1], ["a missing body", 404, 2, 2]] as const;
for (const [name, status, failures, wantAttempt] of failedDownloads) {
  test(`after ${name}, the handler receives attempt ${wantAttempt}`, async (t) => {
    const { producer, seal, consumer, warnings } = await setUp();
    producer.send(Buffer.alloc(2 << 20));
    await seal();
    let downloads = 0;
    const url = await proxy(t, (request, response, forward) => {
      if (request.url?.endsWith("/claims")) request.headers["x-fault"] = "by-reference";
      // The delay exceeds the client's retry period, so the download fails at once.
      return request.headers.range && downloads++ < failures ? response.writeHead(status, { "retry-after": "600" }).end() : forward();
    });
    const attempts: number[] = [];
    await consumer({ handler: (message) => attempts.push(message.attempt) }, new Client(url, { token })).run();
    assert.deepEqual([attempts, warnings.map((warning) => warning.message)], [[wantAttempt], [`http_error: status ${status}`]]);
  });
}
