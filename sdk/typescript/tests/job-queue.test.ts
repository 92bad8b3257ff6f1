// The life of a job in a job queue, against a server.
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { test, type TestContext } from "node:test";
import { Client, ConflictError, type ConsumerOptions, DeadLetter, handOff, JobCancelledError, JobFailedError, type JobQueueSettings } from "spillway-mq";
import { Consumer, type JobReference, JobRemovedError, JobUnknownError, type Message, Result, Retry, type SpillwayError, WaitTimeoutError, WebhookHandler } from "spillway-mq";
import { endpoint, setUp, token, until, VISIBILITY } from "./support.js";
import { ASYNC, CALL_TIMEOUT, SECRET, serve, untilCancelled } from "./trigger-support.js";

/** `work` runs a worker until the test ends, and `attach` a webhook. `problems` has what either would log. */
async function setUpQueue(t: TestContext, settings?: JobQueueSettings) {
  const client = new Client(endpoint, { token });
  const queue = await client.jobQueue(crypto.randomUUID(), { visibility_timeout: VISIBILITY, ...settings });
  const problems: unknown[] = [];
  const warn = (error: unknown): void => void problems.push(error);
  const work = (handler: ConsumerOptions["handler"], options?: Partial<ConsumerOptions>) => {
    const worker = queue.worker(handler, { warn, ...options });
    const running = worker.run();
    const stop = (): Promise<void> => (worker.stop(), running);
    t.after(stop);
    return stop;
  };
  const attach = async (handler: ConsumerOptions["handler"], trigger = {}): Promise<void> => {
    const url = await serve(t, new WebhookHandler({ client, secret: SECRET, handler, warn }).listener);
    t.after(() => client.deleteTrigger(queue.name, queue.subscription));
    await client.setTrigger(queue.name, queue.subscription, { webhook: { url, secret: SECRET }, timeout: CALL_TIMEOUT, ...trigger });
  };
  return { client, queue, problems, work, attach };
}

test("a job is submitted, shows its progress, and has its handler's return value as its result", async (t) => {
  const { queue, work, problems } = await setUpQueue(t);
  const job = await queue.submitJson({ video: 7 }, { key: "customer-7", dedup_id: "v7" });
  const again = await queue.submit("again", { key: "customer-7", dedup_id: "v7" });
  assert.deepEqual([again.id, again.duplicate], [job.id, true]);
  const queued = await job.status();
  const constant = { key: "customer-7", message_id: job.id, submitted_at: queued.submitted_at };
  assert.deepEqual(queued, { state: "pending", phase: "queued", attempts: 0, ...constant });
  await assert.rejects(job.result({ timeout: 0 }), WaitTimeoutError);
  let finish: (() => void) | undefined;
  work(async (message) => {
    message.progress({ percent: 40 });
    await new Promise<void>((resolve) => (finish = resolve));
    return { seconds: 12, of: message.json() };
  });
  const elsewhere = (await new Client(endpoint, { token }).jobQueue(queue.name)).job(job.id);
  await until(async () => (await elsewhere.status()).progress);
  const { started_at, ...running } = await elsewhere.status();
  assert.deepEqual(running, { state: "pending", phase: "running", attempts: 1, progress: { percent: 40 }, ...constant });
  finish!();
  const result = await elsewhere.result();
  assert.deepEqual([result?.json(), result?.content_type], [{ seconds: 12, of: { video: 7 } }, "application/json"]);
  assert.deepEqual([await job.cancel(), (await queue.status()).succeeded, problems], [{ cancelled: false, state: "succeeded" }, 1, []]);
  const { submitted_at, ended_at } = await job.status();
  assert.ok([submitted_at, started_at, ended_at].every((time) => time instanceof Date));
  assert.ok(submitted_at! <= started_at! && started_at! <= ended_at!);
});

test("a purged job is removed", async (t) => {
  const { client, queue } = await setUpQueue(t);
  const job = await queue.submit("job");
  await client.purgeSubscription(queue.name, queue.subscription);
  const { state, removal_reason, error } = await job.wait();
  assert.deepEqual([state, removal_reason, error, await job.deadLetter()], ["removed", "purged", undefined, undefined]);
  await assert.rejects(job.result(), (thrown) => thrown instanceof JobRemovedError && thrown.reason === "purged");
});

test("a failed job leads to its input and its stack trace", async (t) => {
  const { queue, work } = await setUpQueue(t, { max_deliveries: 1 });
  const content = randomBytes(2 << 20);
  const [large, json] = [await queue.submit(content), await queue.submitJson({ video: 7 })];
  assert.equal(await json.deadLetter(), undefined);
  work(() => Promise.reject(new RangeError("no audio")));
  const [{ dead_letter }] = await Promise.all([json.wait(), large.wait()]);
  const letter = (await json.deadLetter())!;
  assert.deepEqual([letter.json(), letter.jobId, letter.id, dead_letter?.moved_at instanceof Date], [{ video: 7 }, json.id, dead_letter?.id, true]);
  assert.match(letter.headers["spillway-dead-letter-stack-trace"], /^RangeError: no audio\n +at /);
  const lazy = (await large.deadLetter())!;
  assert.throws(() => lazy.body, /has not been downloaded/);
  assert.ok(content.equals((await large.deadLetter({ download: true }))!.body));
});

for (const [name, trigger] of [["a worker", undefined], ["a synchronous trigger", {}], ["an asynchronous trigger", ASYNC]] as const) {
  test(`${name} knows a delayed and retried job by the ID of its submit, and may copy its headers`, async (t) => {
    const { queue, work, attach, problems } = await setUpQueue(t, { max_deliveries: 1 });
    const job = await queue.submit("parent", { delay: 0.001 });
    const seen: Message[] = [];
    const handler = async (message: Message): Promise<unknown> => {
      if (message.text() === "child") return message.jobId;
      if (seen.push(message) === 1) throw new Error("broken");
      const { headers } = message;
      return new Result((await queue.submit("child", { headers })).id, { headers });
    };
    await (trigger ? attach(handler, trigger) : work(handler));
    assert.equal((await job.wait()).state, "dead_lettered");
    assert.equal((problems.at(-1) as SpillwayError).details.id, job.id);
    await job.retry();
    const result = (await job.result())!;
    assert.deepEqual([...seen, result].map(({ jobId }) => jobId), [job.id, job.id, job.id]);
    assert.equal(new Set([job.id, ...seen.map(({ id }) => id)]).size, 3);
    assert.equal((await job.status()).message_id, seen[1].id);
    assert.equal((await queue.job(result.text()).result())?.text(), result.text());
  });
}

const giveUp = (): Promise<void> => Promise.reject(new DeadLetter("broken"));

test("the log names a job by its job ID, but any other message by its own", async (t) => {
  const { client, queue, work } = await setUpQueue(t, { max_deliveries: 1 });
  const logged = t.mock.method(console, "warn", () => {});
  const job = await queue.submit("job", { delay: 0.001 });
  work(giveUp, { warn: undefined });
  const { topic, id } = (await job.wait()).dead_letter!;
  await client.createSubscription(topic, "s", { start: "earliest" });
  const consumer: Consumer = new Consumer(client, topic, "s", { handler: () => (consumer.stop(), giveUp()) });
  await consumer.run();
  assert.deepEqual(logged.mock.calls.flatMap((call) => /message (\S+) failed/.exec(call.arguments[0])?.[1] ?? []), [job.id, id]);
});

test("opening refuses what could drop or reorder jobs", async (t) => {
  const { client, queue } = await setUpQueue(t, { max_in_flight_per_key: 2, dedup_window: 60 });
  await client.jobQueue(queue.name, { max_in_flight_per_key: 2 });
  await assert.rejects(client.jobQueue(queue.name, { ordering: "key" }), ConflictError);
  await assert.rejects(client.jobQueue(queue.name, { dedup_window: 61 }), ConflictError);
  await assert.rejects(client.jobQueue(queue.name, { misspelled: 1 } as object), { code: "invalid_argument" });
  await assert.rejects(client.jobQueue((await setUp()).topic), { code: "not_job_queue" });
  for (const id of ["0000000000000000-7", "nope", "no such id"]) {
    for (const method of ["status", "wait", "result", "cancel", "retry"] as const) await assert.rejects(queue.job(id)[method](), JobUnknownError);
  }
});

test("a failed job has its reason, and a retry leads to its result", async (t) => {
  const { queue, work } = await setUpQueue(t);
  const [broken, unusable, plain] = await Promise.all(["broken", "unusable", "plain"].map((body) => queue.submit(body)));
  let isFixed = false;
  work((message) => {
    if (message.text() === "unusable") return new Response();
    if (message.text() === "plain") return undefined;
    if (!isFixed) throw new DeadLetter("no codec");
    return "fixed";
  });
  await assert.rejects(broken.result(), (error) => error instanceof JobFailedError && error.reason === "no codec");
  const { state, attempts, error } = await unusable.wait();
  assert.deepEqual([state, attempts, await plain.result()], ["dead_lettered", 1, undefined]);
  assert.match(`${error}`, /which is no result/);
  isFixed = true;
  assert.equal((await broken.retry()).retried, true);
  assert.equal((await broken.result())?.text(), "fixed");
  assert.deepEqual(await broken.retry(), { retried: false, state: "succeeded" });
});

test("the next attempt resumes from the last progress", async (t) => {
  const { queue, work } = await setUpQueue(t);
  const job = await queue.submit("");
  work((message) => {
    if (message.attempt > 1) return message.last_progress;
    for (let page = 0; page <= 100; page++) message.progress({ page, title: "é" });
    throw new Retry(0);
  });
  assert.deepEqual((await job.result())?.json(), { page: 100, title: "é" });
});

test("a job is cancelled while it is delayed, queued or running, and frees its key's place", async (t) => {
  const { queue, work, problems } = await setUpQueue(t, { max_in_flight_per_key: 1 });
  const submit = (body: string, delay?: number) => queue.submit(body, { key: "k", delay });
  const [delayed, queued, running, last] = [await submit("delayed", 3600), await submit("queued"), await submit("running"), await submit("last")];
  assert.equal((await delayed.status()).phase, "delayed");
  for (const job of [delayed, queued]) assert.deepEqual(await job.cancel(), { cancelled: true, state: "cancelled" });
  const started: Message[] = [];
  const stop = work(async (message) => {
    if (started.push(message) === 1) await untilCancelled(message);
    return "done";
  }, { concurrency: 2 });
  await until(() => started.length > 0);
  assert.deepEqual(await running.cancel(), { cancelled: true, running: true, state: "cancelled" });
  assert.equal((await last.result())?.text(), "done");
  for (const job of [delayed, queued, running]) await assert.rejects(job.result(), JobCancelledError);
  await stop();
  assert.ok(started[0].signal.reason instanceof JobCancelledError);
  assert.deepEqual([started.map((message) => message.text()), (await queue.status()).cancelled, problems], [["running", "last"], 3, []]);
});

test("a large result has a URL, and is downloaded only if it is JSON or on request", async (t) => {
  const { queue, work } = await setUpQueue(t);
  const content = randomBytes(2 << 20);
  const [job, json] = [await queue.submit(content), await queue.submit("")];
  work(({ body }) => (body.length > 0 ? body : [content.toString("hex")]));
  assert.deepEqual((await json.result())?.json(), [content.toString("hex")]);
  const result = (await job.result())!;
  assert.throws(() => result.body, /has not been downloaded/);
  assert.ok(content.equals(Buffer.from(await (await fetch(await result.url())).arrayBuffer())));
  assert.ok(content.equals((await job.result({ download: true }))!.body));
});

for (const [mode, trigger] of [["a synchronous", {}], ["an asynchronous", ASYNC]] as const) {
  test(`the target of ${mode} trigger reports progress, learns of a cancel, and returns a result`, async (t) => {
    const { queue, attach, problems } = await setUpQueue(t, { max_in_flight_per_key: 1 });
    const slow = await queue.submit("slow", { key: "k" });
    await attach(async (message) => {
      message.progress("started");
      if (message.text() === "slow") await untilCancelled(message);
      return [message.text()];
    }, trigger);
    await until(async () => (await slow.status()).progress === "started");
    const next = await queue.submit("next", { key: "k" });
    assert.equal((await slow.cancel()).cancelled, true);
    assert.deepEqual([(await next.result())?.json(), (await slow.status()).state, problems], [["next"], "cancelled", []]);
  });
}

test("a container reports progress by its reference, and cannot store the result of a cancelled job", async (t) => {
  const { client, queue, attach } = await setUpQueue(t);
  const references: Record<string, JobReference> = {};
  const [kept, dropped] = [await queue.submit("kept"), await queue.submit("dropped")];
  await attach((message) => (references[message.text()] = handOff(message)), ASYNC);
  await until(() => references.kept && references.dropped);
  await dropped.cancel();
  assert.deepEqual([await client.reportProgress(references.kept, 50), await client.reportProgress(references.dropped, 50)], [false, true]);
  assert.equal((await kept.status()).progress, 50);
  await client.ackJob(references.kept, { pages: 3 });
  await assert.rejects(client.ackJob(references.dropped, new Uint8Array(2 << 20)), JobCancelledError);
  assert.deepEqual([(await kept.result())?.json(), (await dropped.status()).state, (await queue.status()).running], [{ pages: 3 }, "cancelled", 0]);
});
