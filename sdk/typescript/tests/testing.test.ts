// spillway-mq/testing, which needs no server.
import assert from "node:assert/strict";
import { test } from "node:test";
import { DeadLetter, type Message, type Middleware, Postpone, Retry, SKIP } from "spillway-mq";
import { makeMessage, type Outcome, runHandler, type RunOptions } from "spillway-mq/testing";

const succeed = (): void => {};
const readName = (message: Message<{ user: { name: string } }>): string => message.json().user.name;
const postponeFailures: Middleware<never> = (_, next) => next().catch(() => Promise.reject(new Postpone(3)));
const run = (middleware: Middleware<never>) => runHandler<never>(readName, makeMessage({ body: "{}" }), { middleware: [middleware] });
function* generator(): Generator {
  yield;
}

test("makeMessage builds what a consumer passes to a handler", async () => {
  const message = makeMessage({ json: { to: "é" }, key: "k", headers: { a: "b" }, attempt: 3 });
  assert.equal(message.json().to, "é");
  assert.deepEqual([message.key.toString(), message.headers, message.attempt, message.size], ["k", { a: "b" }, 3, 11]);
  assert.equal(message.signal.aborted, false);
  assert.deepEqual(await makeMessage({ body: new Uint8Array([255]) }).bytes(), Buffer.from([255]));
  assert.equal(makeMessage().size, 0);
});

test("a message's job ID is its own ID, unless it has another", () => {
  const messages = [makeMessage({ id: "m" }), makeMessage({ id: "m", jobId: "j" }), makeMessage({ id: "m", headers: { "spillway-job-id": "j" } })];
  assert.deepEqual(messages.map(({ id, jobId }) => [id, jobId]), [["m", "m"], ["m", "j"], ["m", "j"]]);
  assert.deepEqual(messages[1].headers, messages[2].headers);
});

test("runHandler returns the outcome of a third attempt", async () => {
  const [failure, reason] = [new RangeError("x"), "RangeError: x"];
  const cases: [unknown, RunOptions, Outcome][] = [
    [failure, {}, { action: "retry", delay: 4, reason }],
    [failure, { backoff: [5, 60] }, { action: "retry", delay: 60, reason }],
    [failure, { backoff: [1, 2, 3, 4] }, { action: "retry", delay: 3, reason }],
    [failure, { default_backoff: false }, { action: "retry", delay: 0, reason }],
    [failure, { max_deliveries: 4 }, { action: "retry", delay: 4, reason }],
    [failure, { max_deliveries: 3 }, { action: "dead_letter", reason }],
    [new Retry(7), { backoff: [5] }, { action: "retry", delay: 7, reason: "retry after 7 s" }],
    [new Retry(-1), {}, { action: "retry", delay: 4, reason: "retry after -1 s" }],
    [new DeadLetter("bad"), {}, { action: "dead_letter", reason: "bad" }],
    [new DeadLetter("bad"), { has_dead_letter_topic: false }, { action: "retry", delay: 4, reason: "bad" }],
    [new Postpone(60), { max_deliveries: 3 }, { action: "postpone", delay: 60 }],
    [new Postpone(-1), {}, { action: "postpone", delay: 0 }],
    [new Postpone(86_400), {}, { action: "postpone", delay: 86_400 }],
  ];
  for (const [error, options, expected] of cases) {
    const throwing = (): never => {
      throw error;
    };
    for (const handler of [throwing, () => Promise.reject(error)]) {
      assert.deepEqual(await runHandler(handler, makeMessage({ attempt: 3 }), options), { ...expected, error });
    }
  }
  assert.deepEqual(await runHandler(succeed, makeMessage()), { action: "ack" });
});

test("a handler knows its last attempt from the message or from max_deliveries", async () => {
  const seen: unknown[] = [];
  const handler = (message: Message): never => {
    seen.push(message.last_attempt);
    throw new Error("x");
  };
  const third = makeMessage({ attempt: 3 });
  const outcomes = [
    await runHandler(handler, third, { max_deliveries: 3 }),
    await runHandler(handler, third, { max_deliveries: 4 }),
    await runHandler(handler, makeMessage({ last_attempt: true })),
  ];
  assert.deepEqual([seen, outcomes.map(({ action }) => action)], [[true, false, true], ["dead_letter", "retry", "dead_letter"]]);
});

test("runHandler applies the consumer's rules for middleware", async () => {
  assert.equal((await run(postponeFailures)).action, "postpone");
  assert.equal((await run(() => SKIP)).action, "ack");
  assert.match(String((await run(succeed)).reason), /without calling next/);
});

test("an aborted signal fails the attempt", async () => {
  const controller = new AbortController();
  const message = makeMessage({ signal: controller.signal });
  const outcome = await runHandler(() => controller.abort(new Error("too slow")), message);
  assert.deepEqual([outcome.action, outcome.reason, message.signal.aborted], ["retry", "Error: too slow", true]);
});

test("mistakes in a test are thrown", async () => {
  for (const fields of ["body", { body: {} }, { body: "", json: 1 }, { attempt: 0 }, { headers: { a: 1 } }, { attempts: 2 }]) {
    assert.throws(() => makeMessage(fields as never), TypeError);
  }
  await assert.rejects(runHandler(succeed, makeMessage(), { max_attempts: 1 } as never), /no option max_attempts/);
  for (const options of [{ backoff: "1s,10s" }, { backoff: ["1s"] }, { has_dead_letter_topic: "false" }, { default_backoff: "1s" }]) {
    await assert.rejects(runHandler(succeed, makeMessage(), options as never), /^TypeError: \w+ must be/);
  }
  await assert.rejects(runHandler(generator, makeMessage()), /do not yield/);
  assert.throws(() => new Postpone(Number.NaN), TypeError);
});

test("a key's text is what was sent, and differs for different keys", () => {
  for (const key of ["", "customer-7", "grüße", "\uFEFFa", "\uFFFD"]) assert.equal(makeMessage({ key }).keyText, key);
  const texts = [[0x61, 0xff], [0x61, 0xfe]].map((bytes) => makeMessage({ key: Uint8Array.from(bytes) }).keyText);
  assert.deepEqual(texts, ["a\uDCFF", "a\uDCFE"]);
});

test("a message's data can be posted to a thread, or returned as a result", async () => {
  const message = makeMessage({ body: "a" });
  assert.deepEqual(Object.keys(structuredClone(message)), Object.keys(message));
  const { result } = await runHandler((received) => received, message, { job_queue: true });
  assert.equal(result?.body, JSON.stringify({ ...message }));
});
