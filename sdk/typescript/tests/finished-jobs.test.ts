// Finished work is kept through outages and renames, and a container needs only its job reference.
import assert from "node:assert/strict";
import { test } from "node:test";
import { ClaimLostError, Client, type JobReference, type Message, NotFoundError, read, Result, type SubscriptionConfig } from "spillway-mq";
import { advance } from "./clock.js";
import { collect, endpoint, proxy, setUp, token, until, VISIBILITY } from "./support.js";

const MIB = 1 << 20;

/** Sends jobs of some sizes to a subscription with a result topic. */
async function setUpJobs(sizes: number[], config: SubscriptionConfig = {}) {
  const [admin, results] = [new Client(endpoint, { token }), crypto.randomUUID()];
  await admin.createTopic(results);
  const fixture = await setUp({ result_topic: results, ...config });
  for (const size of sizes) await fixture.producer.send(new Blob(["x".repeat(size)]), { key: "k" });
  const claim = async (): Promise<JobReference> => {
    const { messages } = await admin.call<{ messages: { receipt: string }[] }>("POST", `/v1/topics/${fixture.topic}/subscriptions/s/claims`, { max_messages: 1 });
    return { topic: fixture.topic, subscription: "s", receipt: messages[0].receipt };
  };
  const resultSizes = async (): Promise<number[]> => {
    await admin.sealTopic(results);
    return (await collect(read(admin, results))).map(({ size }) => size);
  };
  return { ...fixture, claim, resultSizes };
}

/** Returns a client with a short `retry_for`, whose first requests that contain the marker fail, each after `beforeFailure`. */
function failing(marker: string, failures: number, beforeFailure?: (extensions: () => number) => unknown): Client {
  let extensions = 0;
  const sign = async (_method: string, url: string, body = ""): Promise<Record<string, string>> => {
    if (url.endsWith("/extend") && !body.includes(marker)) extensions++;
    if (!body.includes(marker) || failures-- <= 0) return {};
    await beforeFailure?.(() => extensions);
    return { "X-Fault": "entry" };
  };
  return new Client(endpoint, { token, sign, retry_for: 0.01, on_warning: () => {} });
}

/** Lets almost half of a visibility timeout pass, and waits until the consumer extends its claim. */
async function passHalfClaim(extensions: () => number): Promise<void> {
  const before = extensions();
  advance(VISIBILITY / 2 - 1);
  await until(() => extensions() > before);
}

test("a container needs only its reference", async (t) => {
  const sizes = [5, 900_000, 2 * MIB];
  const { client, topic, claim, resultSizes } = await setUpJobs(sizes);
  const jobs = [await claim(), await claim(), await claim()];
  await client.renameTopic(topic, `${topic}.moved`);
  const routes = new Set<string>();
  const url = await proxy(t, (request, _, forward) => {
    routes.add(request.url!.startsWith("/v1/objects/") ? "object" : request.url!.replace(`/v1/topics/${topic}/subscriptions/s/`, ""));
    forward();
  });
  const container = new Client(url, { token });
  for (const [i, job] of jobs.entries()) {
    const message = await container.readJob(job);
    if (sizes[i] > MIB) assert.equal((await (await fetch(await message.url())).arrayBuffer()).byteLength, sizes[i]);
    const body = await message.bytes();
    assert.deepEqual([`${body}` === "x".repeat(sizes[i]), `${message.key}`, message.attempt], [true, "k", 1]);
    await assert.rejects(message.file(), /use message.save/);
    await container.extendJob(job, 3600);
    await container.ackJob(job, new Result(body));
    await container.ackJob(job, new Result(body)); // a repeat adds no result
  }
  assert.deepEqual([[...routes].toSorted(), await resultSizes()], [["ack", "extend", "object"], sizes]);
  await assert.rejects(container.readJob(jobs[0]), ClaimLostError);
});

test("a late result is an error, and a repeat is not", async () => {
  const { client, claim } = await setUpJobs([1]);
  const job = await claim();
  await client.ackJob(job, new Result("first"));
  await client.ackJob(job, new Result("first"));
  await assert.rejects(client.ackJob(job, new Result("second")), { code: "claim_lost", message: /the result was not stored/ });
});

for (const [marker, size] of [['"results"', 1], ['"upload"', 2 * MIB]] as const) {
  test(`ackJob outlasts retry_for with a result of ${size} bytes`, async () => {
    const { claim, resultSizes } = await setUpJobs([1]);
    await failing(marker, 3).ackJob(await claim(), new Result(new Uint8Array(size)));
    assert.deepEqual(await resultSizes(), [size]);
  });

  test(`a result of ${size} bytes is retried while its claim lasts`, async () => {
    const { consumer, seal, resultSizes, warnings } = await setUpJobs([1]);
    await seal();
    const attempts: number[] = [];
    const handler = ({ attempt }: Message): Result => {
      attempts.push(attempt);
      return new Result(new Uint8Array(size));
    };
    const warn = (error: unknown): void => (warnings.push(error), worker.stop());
    const worker = consumer({ handler, warn }, failing(marker, 3, passHalfClaim));
    await worker.run();
    assert.deepEqual([attempts, warnings, await resultSizes()], [[1], [], [size]]);
  });
}

test("a running job finishes although the next claim fails", async () => {
  const { client, topic, consumer, resultSizes } = await setUpJobs([1]);
  const handler = async (): Promise<Result> => {
    await client.renameTopic(topic, `${topic}.moved`);
    await until(() => !["starting", "running"].includes(worker.health().state));
    return new Result(new Uint8Array(2 * MIB));
  };
  const worker = consumer({ handler, concurrency: 2 });
  await assert.rejects(worker.run(), NotFoundError);
  assert.deepEqual(await resultSizes(), [2 * MIB]);
});
