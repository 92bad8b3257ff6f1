// The requests that postponed messages share.
import assert from "node:assert/strict";
import { test } from "node:test";
import { Postpone } from "spillway-mq";
import { holdTimers } from "./clock.js";
import { setUp, until } from "./support.js";

/** Postpones one message by each delay, stops the consumer, and returns the number of requests and the delays that the messages got. */
async function postponeAll(delays: number[]): Promise<{ count: number; granted: number[] }> {
  const { producer, consumer, requests } = await setUp();
  for (const [i] of delays.entries()) producer.send(`${i}`);
  await producer.flush();
  let handled = 0;
  // The count must not depend on the machine's speed, so only the stop sends the queued releases.
  holdTimers(0.02);
  const worker = consumer({
    handler: ({ body }) => {
      if (++handled === delays.length) worker.stop();
      throw new Postpone(delays[Number(body)]);
    },
  });
  await worker.run();
  const granted = requests.release.flatMap((request) => request.receipts.map(() => request.delay));
  granted.sort((a, b) => a - b);
  return { count: requests.release.length, granted };
}

test("postponing many messages until one time takes one request, with the longest delay", async () => {
  const delays = Array.from({ length: 300 }, (_, i) => 3600 - i / 1000); // the remaining time shrinks
  assert.deepEqual(await postponeAll(delays), { count: 1, granted: delays.map(() => 3600) });
});

test("a delay is lengthened by at most 5% and a second", async () => {
  const { granted } = await postponeAll([1.9, 1.96, 2, 43_198.9, 43_199.1, 50_000]);
  assert.deepEqual(granted, [1.9, 2, 2, 43_199.1, 43_199.1, 50_000]);
});

test("a running consumer sends a postponement, and the later messages of its key stay behind it", async () => {
  const { producer, seal, consumer, requests } = await setUp({ ordering: "key" });
  for (const body of ["a1", "a2", "a3", "b1"]) producer.send(body, { key: body[0] });
  await seal();
  const [postponed, handled] = [new Set<string>(), [] as string[]];
  const running = consumer({
    handler: ({ body }) => {
      if (`${body}`.endsWith("1") && !postponed.has(`${body}`)) {
        postponed.add(`${body}`);
        throw new Postpone(0.05);
      }
      handled.push(`${body}`);
    },
  }).run();
  await until(() => handled.length === 4);
  await running;
  assert.deepEqual(handled.filter((body) => body !== "b1"), ["a1", "a2", "a3"]);
  assert.equal(requests.release.filter((request) => request.delay === 0.05).flatMap((request) => request.receipts).length, 2);
});
