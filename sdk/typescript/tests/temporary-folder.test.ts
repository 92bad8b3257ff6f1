// Who is at fault if a body cannot be written to the temporary folder.
import assert from "node:assert/strict";
import fs, { mkdtempSync, readdirSync, readFileSync, rmSync } from "node:fs";
import { open } from "node:fs/promises";
import { createRequire } from "node:module";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { test, type TestContext } from "node:test";
import { Client, lambdaHandler, type Message, TemporaryFolderError } from "spillway-mq";
import { makeMessage, runHandler } from "spillway-mq/testing";
import { endpoint, setUp, until } from "./support.js";
import { eventOf } from "./trigger-support.js";

const { judgeSpace } = createRequire(createRequire(import.meta.url).resolve("spillway-mq"))("./temporary-space.js");
const { cases } = JSON.parse(readFileSync(join(dirname(process.env.CONSUMER_RULES!), "temporary-space.json"), "utf8"));

for (const { name, verdict, ...space } of cases) test(`a full folder: ${name}`, () => assert.equal(judgeSpace(space), verdict));

/** Gives a test its own temporary folder, or a missing one. */
function useFolder(t: TestContext, missing = ""): string {
  const [original, folder] = [tmpdir(), mkdtempSync(join(tmpdir(), "s"))];
  process.env.TMPDIR = join(folder, missing);
  t.after(() => {
    process.env.TMPDIR = original;
    rmSync(folder, { recursive: true });
  });
  return tmpdir();
}

/** Fails the writes of bodies that begin with "x", on a file system of 100 bytes. */
async function failWrites(t: TestContext, code: string, free: number): Promise<void> {
  const file = await open(import.meta.filename);
  await file.close();
  const { write } = Object.getPrototypeOf(file);
  t.mock.method(Object.getPrototypeOf(file), "write", function (this: unknown, chunk: Buffer, ...args: unknown[]) {
    return `${chunk}`.startsWith("x") ? Promise.reject(Object.assign(new Error(code), { code })) : write.call(this, chunk, ...args);
  });
  t.mock.method(fs, "statfsSync", () => ({ bsize: 1, blocks: 100, bavail: free }));
}

const wrapping = (message: Message): Promise<unknown> => message.file().catch(() => Promise.reject(new Error("conversion failed")));

test("an unusable folder ends the consumer, and costs the job nothing, even if the handler hides the error", async (t) => {
  const folder = useFolder(t, "missing");
  const { client, topic, producer, consumer } = await setUp({ max_deliveries: 1, dead_letter_topic: (await setUp()).topic });
  await producer.send("a");
  const isNamed = (error: unknown) => error instanceof TemporaryFolderError && [folder, "ENOENT", "TMPDIR"].every((text) => error.message.includes(text));
  await assert.rejects(consumer({ handler: wrapping }).run(), isNamed);
  const { messages } = await client.call<{ messages: Message[] }>("POST", `/v1/topics/${topic}/subscriptions/s/claims`);
  assert.deepEqual(messages.map(({ attempt }) => attempt), [1]);
  await assert.rejects(runHandler(wrapping, makeMessage()), isNamed);
});

test("a handler that does without its file succeeds", async (t) => {
  useFolder(t, "missing");
  const { producer, seal, consumer, requests } = await setUp();
  producer.send("a");
  await seal();
  await consumer({ handler: (message) => message.file().catch(() => {}) }).run();
  assert.deepEqual(requests.release, []);
});

test("a trigger's target gives the job back with a delay, and reports the cause", async (t) => {
  useFolder(t, "missing");
  const warnings: unknown[] = [];
  const response = await lambdaHandler({ client: new Client(endpoint), handler: wrapping, warn: (error) => warnings.push(error) })(eventOf({}));
  assert.deepEqual(response.spillwayReleases, [{ itemIdentifier: "m0", delay: 5, countDelivery: false }]);
  assert.deepEqual(warnings.map((error) => error instanceof TemporaryFolderError), [true]);
});

for (const code of ["ENOSPC", "EFBIG"]) {
  test(`after ${code}, a body that can never fit fails its own attempt, and leaves no file`, async (t) => {
    const folder = useFolder(t);
    await failWrites(t, code, 100);
    const handler = lambdaHandler({ client: new Client(endpoint), handler: (message) => message.file(), on_failure: () => {} });
    const [{ countDelivery, reason = "" }] = (await handler(eventOf({ body: "x".repeat(101) }))).spillwayReleases!;
    assert.deepEqual([countDelivery, reason.includes(`101 bytes does not fit into the temporary folder ${folder}`), readdirSync(folder)], [undefined, true, []]);
  });
}

test("a body that fits once the worker's other files are gone is given back, and the worker goes on", async (t) => {
  useFolder(t);
  await failWrites(t, "ENOSPC", 5);
  const { producer, consumer, requests } = await setUp();
  await producer.send("o".repeat(90));
  const handler = async (message: Message): Promise<void> => {
    await message.file();
    await producer.send("x".repeat(50));
    await until(() => requests.release.length > 0);
    assert.equal(worker.health().state, "running");
    worker.stop();
  };
  const worker = consumer({ handler, concurrency: 2 });
  await worker.run();
  assert.deepEqual(requests.release.map(({ delay, count_delivery }) => [delay, count_delivery]), [[5, false]]);
});

test("a job that is crowded twice while nothing else runs never fits", async (t) => {
  useFolder(t);
  await failWrites(t, "ENOSPC", 100);
  const handler = lambdaHandler({ client: new Client(endpoint), handler: wrapping, warn: () => {} });
  const release = async () => (await handler(eventOf({ body: "x" }))).spillwayReleases![0];
  const [first, second] = [await release(), await release()];
  assert.deepEqual([first.countDelivery, second.countDelivery], [false, undefined]);
  assert.match(second.reason!, /1 bytes does not fit .*100 of 100 bytes are free/);
});
