// How the number of parts in flight follows the failures of a link.
import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate as settle } from "node:timers/promises";

const { PartSlots } = await import(new URL("../part-slots.js", import.meta.resolve("spillway-mq")).href);

/** Starts many parts that retry until they are stored. `finish` ends the attempts in flight, and returns how many follow them. */
async function startParts() {
  const slots = new PartSlots();
  const attempts: ((isStored: boolean) => void)[] = [];
  const send = () => new Promise((resolve, reject) => attempts.push((isStored) => (isStored ? resolve : reject)(undefined)));
  const upload = async (): Promise<void> => {
    const { signal } = new AbortController();
    await slots.acquire(signal);
    while (await slots.attempt(send, signal).then(() => false, () => true));
    slots.release();
  };
  for (let i = 0; i < 100; i++) void upload();
  await settle();
  assert.equal(attempts.length, 12);
  return async (isStored: boolean): Promise<number> => {
    for (const finish of attempts.splice(0)) finish(isStored);
    await settle();
    return attempts.length;
  };
}

test("a link that breaks before any part has finished gets fewer parts, and one more for each stored part", async () => {
  const finish = await startParts();
  const inFlight = [];
  for (const isStored of [false, false, true, true, true, true, true]) inFlight.push(await finish(isStored));
  assert.deepEqual(inFlight, [1, 1, 2, 4, 8, 12, 12]);
});

test("one break of a link that finishes parts changes nothing", async () => {
  const finish = await startParts();
  assert.deepEqual([await finish(true), await finish(false), await finish(true), await finish(false), await finish(false)], [12, 12, 12, 12, 1]);
});
