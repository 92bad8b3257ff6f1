// A handler that succeeds after its claim has expired.
import assert from "node:assert/strict";
import { test } from "node:test";
import { Client, type Message } from "spillway-mq";
import { advance, holdTimers } from "./clock.js";
import { proxy, setUp, suspension, token, until } from "./support.js";

/** Advancing the consumer's clock by these seconds is like suspending its process for longer than the visibility timeout. */
const BLOCK = 601;

/** Sends one message to a sealed topic. `acks` lists the receipts that were acknowledged, in any kind of request. */
async function setUpJob() {
  const fixture = await setUp();
  fixture.producer.send("a");
  await fixture.seal();
  const { requests, warnings } = fixture;
  const acks = (): string[] => [...requests.ack.flatMap(({ receipts }) => receipts), ...requests.claims.flatMap(({ ack }) => ack ?? [])];
  const claimLost = (): Promise<void> => until(() => warnings.some(({ code }) => code === "claim_lost"));
  return { ...fixture, acks, claimLost };
}

for (const [name, isSynchronous] of [["at once", true], ["after the consumer has noticed", false]] as const) {
  test(`a handler that outlasts its claim and returns ${name} is acknowledged, and the log says why`, async () => {
    const { consumer, acks, claimLost, warnings, requests } = await setUpJob();
    const handler = async (message: Message): Promise<void> => {
      await message.file(); // only the SDK uses the signal
      advance(BLOCK);
      if (!isSynchronous) await claimLost();
      worker.stop();
    };
    const worker = consumer({ handler, on_failure: (error) => warnings.push(error) });
    await worker.run();
    assert.deepEqual([acks().length, requests.release, warnings.length], [1, [], 1]);
    assert.match(warnings[0].message, /no request failed: the event loop was blocked.*visibility_timeout \(now 600 s\)/);
  });
}

test("a handler that has read its signal is not acknowledged after a lost claim", async () => {
  const { consumer, acks, claimLost } = await setUpJob();
  const handler = async ({ signal }: Message): Promise<void> => {
    advance(BLOCK);
    await claimLost();
    if (signal.aborted) worker.stop();
  };
  const worker = consumer({ handler });
  await worker.run();
  assert.deepEqual(acks(), []);
});

test("a handler that swallows the failure of a cancelled download is not acknowledged", async () => {
  const { consumer, acks, claimLost } = await setUpJob();
  const handler = async (message: Message): Promise<void> => {
    advance(BLOCK);
    await claimLost();
    await message.file().catch(() => {});
    worker.stop();
  };
  const worker = consumer({ handler });
  await worker.run();
  assert.deepEqual(acks(), []);
});

for (const option of ["timeout", "drain_timeout"]) {
  test(`a handler that exceeds its ${option} after a lost claim is not acknowledged`, async () => {
    const { consumer, acks, claimLost, warnings } = await setUpJob();
    const timers = holdTimers(900);
    const handler = async (): Promise<void> => {
      advance(BLOCK);
      await claimLost();
      worker.stop();
      await until(() => timers().length > 0);
      timers()[0].fire();
      await until(() => warnings.length > 1);
    };
    const worker = consumer({ handler, [option]: 900 });
    await worker.run();
    assert.deepEqual(acks(), []);
  });
}

test("the log does not blame the event loop if an extension has failed", async (t) => {
  const { consumer, claimLost, warnings } = await setUpJob();
  const url = await proxy(t, (request, response, forward) => (request.url!.endsWith("/extend") ? response.writeHead(503).end() : forward()));
  const handler = async (): Promise<void> => {
    advance(BLOCK / 2);
    await until(() => warnings.length > 0);
    advance(BLOCK / 2);
    await claimLost();
  };
  await consumer({ handler }, new Client(url, { token })).run();
  assert.match(warnings.at(-1).message, /expired before they could be extended$/);
});

for (const [name, waitsForRedelivery] of [["has returned", false], ["is still running", true]] as const) {
  test(`where no thread keeps claims, a message that the consumer's own poll claims again does not run twice, if its handler ${name}`, async () => {
    const { fetch, suspend } = suspension();
    const { producer, seal, consumer, expire } = await setUp({}, { fetch });
    holdTimers(5); // the time for which the second delivery waits for the handler of the first
    producer.send("a");
    await seal();
    const attempts: number[] = [];
    const handler = async ({ attempt }: Message): Promise<void> => {
      if (attempts.push(attempt) > 1) return;
      await suspend(expire);
      if (waitsForRedelivery) await until(() => worker.health().active > 1 || attempts.length > 1);
    };
    const worker = consumer({ handler, concurrency: 2, wait: 20 });
    await worker.run(); // it returns only when the message is acknowledged
    assert.deepEqual(attempts, [1]);
  });
}
