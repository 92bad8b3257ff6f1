// A consumer keeps running or fails visibly.
import assert from "node:assert/strict";
import { once } from "node:events";
import { test } from "node:test";
import { AuthError, ClaimLostError, Client, HandlerTimeoutError, type Message, NotFoundError } from "spillway-mq";
import { advance, holdTimers } from "./clock.js";
import { endpoint, proxy, setUp, token, until } from "./support.js";

test("a running consumer retries whatever is not Spillway's response", async () => {
  const faults = [
    ...[200, 404, 408].map((status) => () => new Response("<h1>Back soon</h1>", { status })),
    ...["", "null", '{"messages": ['].map((body) => () => new Response(body)),
    () => Response.json({ Message: "Forbidden" }, { status: 403 }),
    () => Response.json({ error: { code: 404, message: "no backend" } }, { status: 404 }),
    () => Response.redirect(`${endpoint}/login`, 302),
    "sign" as const,
  ];
  await Promise.all(faults.map(async (fault) => {
    const { producer, seal, consumer } = await setUp();
    producer.send("a");
    await seal();
    const pending = new Set(["claims", "release"]);
    const takeFault = (url: string): boolean => pending.delete(url.split("/").at(-1)!);
    const client = new Client(endpoint, {
      token,
      retry_for: 0,
      sign: (_method, url) => (fault === "sign" && takeFault(url) ? assert.fail("no token") : {}),
      fetch: async (url, init) => (fault !== "sign" && takeFault(url) ? fault() : fetch(url, init)),
    });
    const states: string[] = [];
    const record = (): void => void states.push(worker.health().state);
    const handler = ({ attempt }: Message): void => {
      record();
      assert.equal(attempt, 2);
    };
    const worker = consumer({ handler, warn: record, on_failure: () => {}, default_backoff: false }, client);
    record();
    await worker.run();
    assert.deepEqual(states, ["not_started", "retrying", "running", "retrying", "running"]);
  }));
});

test("a wait that the server refuses is no failure", async () => {
  const { producer, seal, consumer } = await setUp();
  producer.send("a");
  await seal();
  const error = { code: "throttled", message: "", retryable: true, details: { field: "wait" } };
  let refusals = 2;
  const client = new Client(endpoint, {
    token,
    fetch: async (url, init) => (url.endsWith("/claims") && refusals-- > 0 ? Response.json({ error }, { status: 429 }) : fetch(url, init)),
  });
  const seen: unknown[] = [];
  const handler = (): void => void seen.push(worker.health().state, worker.health().error);
  const worker = consumer({ handler, warn: (warning) => void seen.push(warning) }, client);
  await worker.run();
  assert.deepEqual(seen, ["running", undefined]);
});

test("a wrong address or token fails at the start", async (t) => {
  const { consumer } = await setUp();
  for (const status of [200, 403, 404]) {
    const url = await proxy(t, (_request, response) => response.writeHead(status).end("<h1>Welcome</h1>"));
    await assert.rejects(consumer({ handler: assert.ifError }, new Client(url)).run(), { code: "http_error" });
  }
  await assert.rejects(consumer({ handler: assert.ifError }, new Client(endpoint)).run(), AuthError);
});

test("a permanent error of Spillway ends run, which can then be called again", async () => {
  const { producer, seal, consumer, faults } = await setUp();
  producer.send("a");
  await seal();
  faults.claims = ["segment-removed"];
  const healthy: boolean[] = [];
  const worker = consumer({ handler: (): unknown => healthy.push(worker.health().healthy) });
  const error = await worker.run().catch((failure) => failure);
  assert.ok(error instanceof NotFoundError);
  assert.deepEqual(worker.health(), { state: "failed", healthy: false, error, active: 0, waiting: 0 });
  await Promise.all([worker.run(), assert.rejects(worker.run(), /already running/)]);
  assert.deepEqual(healthy, [true]);
});

for (const ordering of ["none", "key"] as const) {
  test(`with ordering ${ordering}, a hung handler stalls the consumer, which releases only the waiting messages`, async () => {
    const { producer, seal, consumer, requests } = await setUp({ ordering });
    for (const body of "abcd") producer.send(body, { key: "k" });
    await seal();
    let isHung = true;
    const done: string[] = [];
    const handler = ({ body, attempt }: Message): unknown =>
      `${body}${attempt}` === "b1" ? until(() => !isHung) : done.push(`${body}${attempt}`);
    const worker = consumer({ handler, timeout: 0.01, default_backoff: false });
    const running = worker.run();
    await until(() => worker.health().state === "stalled");
    const { error, ...health } = worker.health();
    assert.ok(error instanceof HandlerTimeoutError);
    assert.deepEqual(health, { state: "stalled", healthy: false, active: 1, waiting: 2 });
    advance(5);
    await until(() => worker.health().waiting === 0);
    await until(() => requests.release.length > 0 && requests.extend.some(({ overdue }) => overdue));
    assert.equal(requests.release.flatMap(({ receipts }) => receipts).length, 2);
    isHung = false;
    await running;
    assert.deepEqual([ordering === "key" ? done : done.toSorted(), requests.release.length], [["a1", "b2", "c1", "d1"], 2]);
  });
}

test("an unanswered extension is retried within the claim, and an expired claim cancels its handler", async (t) => {
  const timers = holdTimers(1);
  const { producer, consumer } = await setUp({ visibility_timeout: 30 });
  await producer.send("a");
  const url = await proxy(t, (request, _response, forward) => request.url?.endsWith("/extend") || forward());
  let signal!: AbortSignal;
  const handler = (message: Message): Promise<unknown> => {
    signal = message.signal;
    return once(signal, "abort").then(() => worker.stop());
  };
  const worker = consumer({ handler }, new Client(url, { token }));
  const running = worker.run();
  await until(() => signal);
  advance(10);
  for (const seconds of [8, 6, 3]) {
    await until(() => timers().length > 0);
    assert.deepEqual([timers()[0].seconds, signal.aborted], [seconds, false]);
    advance(seconds);
    timers()[0].fire();
  }
  advance(3);
  await running;
  assert.ok(signal.reason instanceof ClaimLostError);
});
