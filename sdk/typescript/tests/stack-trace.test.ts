// The stack traces that dead letters keep.
import assert from "node:assert/strict";
import { test } from "node:test";
import { DeadLetter, read } from "spillway-mq";
import { collect, setUp } from "./support.js";

/** Fails the only delivery of a message, and returns the trace of its dead letter. */
async function traceAfter(error: unknown, options = {}): Promise<string | undefined> {
  const dead = await setUp();
  const { producer, seal, consumer } = await setUp({ max_deliveries: 1, dead_letter_topic: dead.topic });
  producer.send("a");
  await seal();
  await consumer({ handler: () => Promise.reject(error), ...options }).run();
  await dead.seal();
  const [letter] = await collect(read(dead.client, dead.topic));
  return letter.headers["spillway-dead-letter-stack-trace"];
}

test("a dead letter keeps the stacks of the error and its cause", async () => {
  const cause = new TypeError("inner");
  for (const error of [new Error("outer", { cause }), new DeadLetter("outer", { cause })]) {
    assert.equal(await traceAfter(error), `${error.stack}\nCaused by: ${cause.stack}`);
  }
});

test("a long trace keeps both ends", async () => {
  const trace = await traceAfter(new Error(`first \ud800${"€".repeat(5000)}last`));
  assert.match(trace ?? "", /^Error: first .€+\n\[truncated\]\n€+last\n +at /);
});

test("there is no trace if the option is off, or the thrown value has none", async () => {
  assert.equal(await traceAfter(new Error("x"), { stack_traces: false }), undefined);
  assert.equal(await traceAfter(null), undefined);
});
