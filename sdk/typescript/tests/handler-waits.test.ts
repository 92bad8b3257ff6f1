// A wait inside a handler ends with that handler's cancellation.
import assert from "node:assert/strict";
import { test } from "node:test";
import { JobCancelledError, type Message, type SpillwayError } from "spillway-mq";
import { cancelJob, makeMessage, runHandler } from "spillway-mq/testing";
import { setUp } from "./support.js";

async function setUpChild() {
  const fixture = await setUp();
  const queue = await fixture.client.jobQueue(crypto.randomUUID());
  return { ...fixture, queue, child: await queue.submit("child") };
}

test("every wait ends when its handler's job is cancelled, and does not say that the awaited job was", async () => {
  const { client, queue, child } = await setUpChild();
  const errors: SpillwayError[] = [];
  const handler = async (message: Message): Promise<void> => {
    const waits = [
      child.result(),
      child.wait({ signal: new AbortController().signal }),
      child.wait({ signal: message.signal }),
      client.waitForResult(queue.name, queue.subscription, child.id),
      client.waitForEnd(queue.name, queue.subscription),
    ].map((wait) => wait.catch((error) => errors.push(error)));
    await child.status();
    cancelJob(message);
    await Promise.all(waits);
  };
  await runHandler(handler, makeMessage());
  const seen = errors.map((error) => [error.code, error instanceof JobCancelledError, error.cause instanceof JobCancelledError]);
  assert.deepEqual(seen, Array.from({ length: 5 }, () => ["handler_cancelled", false, true]));
});

test("a timeout ends the wait of its own handler, but no other wait for that job", async () => {
  const { producer, consumer, queue, child } = await setUpChild();
  await producer.send("parent");
  const outside = child.result();
  const failures: SpillwayError[] = [];
  const on_failure = (error: unknown): void => {
    failures.push(error as SpillwayError);
    parent.stop();
  };
  const parent = consumer({ handler: () => child.result(), timeout: 0.05, on_failure });
  await parent.run();
  const worker = queue.worker(() => "done");
  const running = worker.run();
  assert.deepEqual([failures.map(({ code }) => code), (await outside)?.text()], [["handler_timeout"], "done"]);
  worker.stop();
  await running;
});

test("a wait that begins after its handler has ended is not cancelled", async () => {
  const { child } = await setUpChild();
  const ended = Promise.withResolvers<void>();
  let later: Promise<{ state: string }> | undefined;
  const handler = (message: Message): void => {
    later = ended.promise.then(() => child.wait());
    cancelJob(message);
  };
  await runHandler(handler, makeMessage());
  ended.resolve();
  await child.cancel();
  assert.equal((await later)?.state, "cancelled");
});
