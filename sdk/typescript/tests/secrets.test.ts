// No reason, stack trace or log has a secret.
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { test, type TestContext } from "node:test";
import { format } from "node:util";
import { DeadLetter } from "spillway-mq";
import { makeMessage, runHandler } from "spillway-mq/testing";
import { scripted } from "./job-support.js";
import { setUp } from "./support.js";

type Vectors = { environment: Record<string, string>; cases: { name: string; text: string; masked: string }[] };
const { environment, cases }: Vectors = JSON.parse(readFileSync(join(dirname(process.env.CONSUMER_RULES!), "secrets.json"), "utf8"));
const SECRET = environment.API_TOKEN;

function useEnvironment(t: TestContext): void {
  const original = process.env;
  process.env = environment;
  t.after(() => (process.env = original));
}

const reasonOf = async (text: string) => (await runHandler(() => Promise.reject(new DeadLetter(text)), makeMessage())).reason;

for (const { name, text, masked } of cases) {
  test(`masking: ${name}`, async (t) => {
    useEnvironment(t);
    assert.equal(await reasonOf(text), masked);
  });
}

test("a reason is masked before it is cut", async (t) => {
  useEnvironment(t);
  assert.equal(await reasonOf(`${"x".repeat(253)}${SECRET} and more`), `${"x".repeat(253)}***`);
});

test("a consumer masks the reason, the trace and the log, but not what a hook gets", async (t) => {
  useEnvironment(t);
  const logged = t.mock.method(console, "warn", () => {});
  const error = Object.assign(new Error(`psql ${SECRET}`, { cause: new Error("GET /k?signature=c2lnbmF0") }), { stdout: "a private row" });
  const seen: unknown[] = [];
  const on_failure = (failure: unknown): never => {
    seen.push(failure);
    throw failure;
  };
  const releases = [];
  for (const hooks of [{ warn: undefined }, { on_failure }]) {
    const { producer, seal, consumer, requests } = await setUp({ max_deliveries: 1, dead_letter_topic: (await setUp()).topic });
    producer.send("a");
    await seal();
    await consumer({ handler: () => Promise.reject(error), ...hooks }).run();
    releases.push(...requests.release);
  }
  const texts = [...logged.mock.calls.map((call) => format(...call.arguments)), ...releases.map(({ stack_trace }) => stack_trace)];
  assert.equal(texts.length, 4);
  for (const text of texts) {
    assert.match(text, /psql \*\*\*\n.*signature=\*\*\*\n/s);
    assert.doesNotMatch(text, /private row/);
  }
  assert.deepEqual([releases.map(({ reason }) => reason), seen], [["Error: psql ***", "Error: psql ***"], [error]]);
});

test("the reasons of a job that was handed off are masked", async (t) => {
  useEnvironment(t);
  const { client, requests } = scripted({ results: [{}] }, { results: [{}] });
  const job = { topic: "t", subscription: "s", receipt: "r" };
  await client.failJob(job, { reason: `bad ${SECRET}` });
  await client.deadLetterJob(job, { reason: `bad ${SECRET}` });
  assert.deepEqual(requests.map((request) => request.includes('"reason":"bad ***"')), [true, true]);
});
