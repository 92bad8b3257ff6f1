// The requests behind a job queue's calls, and what each response means, against scripted responses.
import assert from "node:assert/strict";
import { test } from "node:test";
import { AuthError, ConflictError, JobCancelledError, JobFailedError, JobRemovedError, JobUnknownError, Result, WaitTimeoutError } from "spillway-mq";
import { refusal, scripted } from "./job-support.js";

const QUEUE = { name: "videos", subscription: "workers", result_topic: "videos.results" };
const LOOKUP = "GET videos.results/results/j?topic=videos&subscription=workers";
const WAIT = "GET videos.results/results/wait?topic=videos&subscription=workers&ids=j&wait=20";
const REFERENCE = { topic: "videos", subscription: "workers", receipt: "r" };
const created_at = "2027-01-01T00:00:00.000Z";

/** Returns the job "j", and the requests after the one that has opened its queue. */
async function jobWith(...responses: Parameters<typeof scripted>) {
  const { client, requests } = scripted(QUEUE, ...responses);
  const queue = await client.jobQueue("videos");
  requests.length = 0;
  return { queue, job: queue.job("j"), requests };
}

test("a queue is opened with one request, and created only if it is missing", async () => {
  const { client, requests } = scripted(QUEUE, refusal(404, "topic_not_found"), QUEUE, refusal(409, "not_job_queue"));
  await client.jobQueue("videos");
  await client.jobQueue("videos", { max_in_flight_per_key: 2, dedup_window: 60 });
  await assert.rejects(client.jobQueue("videos"), ConflictError);
  const config = '{"subscription":{"max_in_flight_per_key":2},"topic":{"dedup_window":60}}';
  const open = "POST videos/job-queue/open";
  assert.deepEqual(requests, [`${open} {}`, `${open} ${config}`, `PUT videos/job-queue ${config}`, `${open} {}`]);
});

test("a client that may not create a missing queue is told who can", async () => {
  const { client } = scripted(refusal(404, "topic_not_found"), refusal(403, "forbidden"));
  await assert.rejects(client.jobQueue("videos"), (error) => error instanceof AuthError && /an administrator must create or declare it/.test(error.message));
});

test("a submitted job has the ID that its send has returned", async () => {
  const { queue, requests } = await jobWith({ results: [{ id: "a" }, { delayed_id: "b" }, { id: "a", duplicate: true }] });
  const jobs = await Promise.all([queue.submit("x", { key: "k" }), queue.submitJson({}, { delay: 5 }), queue.submit("x", { dedup_id: "d" })]);
  assert.deepEqual(jobs.map(({ id, duplicate }) => [id, duplicate]), [["a", false], ["b", false], ["a", true]]);
  await assert.rejects(queue.submit({} as string), /use submitJson/);
  assert.throws(() => queue.job(".."), TypeError);
  assert.equal(requests.length, 1);
});

test("a status has its key, its error and its due time in usable forms", async () => {
  const retrying = { state: "pending", phase: "retrying", attempts: 2, progress: 0, key: "customer-7" };
  const { job, requests } = await jobWith({ ...retrying, reason: "broken", due_at: created_at }, { state: "cancelled", key_base64: "/w==" });
  assert.deepEqual(await job.status(), { ...retrying, error: "broken", due_at: new Date(created_at) });
  assert.deepEqual(await job.status(), { state: "cancelled", attempts: 0, key: Buffer.of(255) });
  assert.deepEqual(requests, ["GET videos/jobs/j", "GET videos/jobs/j"]);
});

const pending = () => [{ jobs: [] }, refusal(503, "unavailable", true)];
const ended = (job: object) => ({ jobs: [{ id: "j", job }] });
const withoutAges = (requests: string[]): string[] => requests.map((request) => request.replace(/&waited=.*/, ""));

test("both waits continue through pending states and outages", async () => {
  const succeeded = { state: "succeeded", result: { id: "r", body: '{"é":1}', created_at } };
  const { job, requests } = await jobWith(...pending(), ended(succeeded), ...pending(), ended({ state: "succeeded", attempts: 1 }));
  const result = await job.result();
  assert.deepEqual([result?.json(), result?.text()], [{ é: 1 }, '{"é":1}']);
  assert.deepEqual(await job.wait(), { state: "succeeded", attempts: 1 });
  assert.deepEqual(withoutAges(requests), [...Array(3).fill(WAIT), ...Array(3).fill("GET videos/jobs/wait?ids=j&wait=20")]);
});

test("a job without a result is told apart from one whose outcome is unknown", async () => {
  const { job } = await jobWith(
    ended({ state: "succeeded" }),
    ended({ state: "succeeded", detail: "it has expired" }),
    { jobs: [{ id: "j", error: { code: "message_not_found", message: "no such job" } }] },
    refusal(404, "message_not_found"),
    ended({ state: "dead_lettered", reason: "broken", attempts: 5 }),
    ended({ state: "cancelled" }),
    { jobs: [] },
  );
  assert.equal(await job.result(), undefined);
  await assert.rejects(job.result(), (error) => error instanceof JobUnknownError && /result is gone: it has expired/.test(error.message));
  await assert.rejects(job.result(), JobUnknownError);
  await assert.rejects(job.status(), JobUnknownError);
  await assert.rejects(job.result(), (error) => error instanceof JobFailedError && error.reason === "broken" && error.details.attempts === 5);
  await assert.rejects(job.result(), JobCancelledError);
  await assert.rejects(job.result({ timeout: 0 }), WaitTimeoutError);
});

test("a removed job has its reason, if that is known, but no error", async () => {
  const { job } = await jobWith({ state: "removed", reason: "expired" }, ended({ state: "removed", reason: "skipped" }), ended({ state: "removed", detail: "gone" }));
  assert.deepEqual(await job.status(), { state: "removed", attempts: 0, removal_reason: "expired" });
  await assert.rejects(job.result(), (error) => error instanceof JobRemovedError && error.reason === "skipped" && error.message.endsWith("removed: skipped"));
  await assert.rejects(job.result(), (error) => error instanceof JobRemovedError && error.reason === undefined && error.message.endsWith("removed: gone"));
});

test("a dead letter that is gone is undefined, but a refusal to read it is an error", async () => {
  const failed = { state: "dead_lettered", dead_letter: { topic: "videos.dead", id: "d", moved_at: created_at } };
  const [gone, gateway] = [refusal(404, "message_not_found"), new Response("", { status: 404 })];
  const { job, requests } = await jobWith(failed, gone, failed, refusal(403, "forbidden"), failed, gateway, refusal(404, "message_not_found"));
  assert.equal(await job.deadLetter(), undefined);
  assert.deepEqual(requests, ["GET videos/jobs/j", "GET videos.dead/messages/d"]);
  await assert.rejects(job.deadLetter(), AuthError);
  await assert.rejects(job.deadLetter(), { code: "http_error" });
  await assert.rejects(job.deadLetter(), JobUnknownError);
});

const found = (url: string, expires_at: string) => ({
  state: "succeeded",
  result: { id: "r", created_at, reference: { url, expires_at, offset: 0, length: 5, format: "payload" } },
});

test("the URL of a result is renewed by its lookup, which moves no body", async () => {
  const { job, requests } = await jobWith(ended(found("http://fake.invalid/old", "2000-01-01T00:00:00Z")), found("http://fake.invalid/new", "2999-01-01T00:00:00Z"));
  assert.equal(await (await job.result())?.url(), "http://fake.invalid/new");
  assert.deepEqual(withoutAges(requests), [WAIT, LOOKUP]);
});

const lost = () => refusal(504, "outcome_unknown", true);

test("a cancel is repeated after a lost response, and a retry is not", async () => {
  const { job, requests } = await jobWith(lost(), { cancelled: true, state: "cancelled" }, lost());
  assert.deepEqual(await job.cancel(), { cancelled: true, state: "cancelled" });
  await assert.rejects(job.retry(), { code: "outcome_unknown" });
  assert.deepEqual(requests, ["POST videos/jobs/j/cancel", "POST videos/jobs/j/cancel", "POST videos/jobs/j/retry"]);
});

test("a container reports progress, and learns of a cancel from every call", async () => {
  const [cancelled, refused] = [{ results: [{ cancelled: true }] }, { results: [{ error: { code: "job_cancelled", message: "cancelled" } }] }];
  const { client, requests } = scripted({ results: [{}] }, cancelled, cancelled, refused, refused, { results: [{}] });
  await assert.rejects(client.reportProgress(REFERENCE, null), TypeError);
  assert.deepEqual([await client.reportProgress(REFERENCE, { page: 1 }), await client.reportProgress(REFERENCE, 2)], [false, true]);
  assert.equal(requests[0], 'POST videos/subscriptions/workers/extend {"receipts":["r"],"progress":[{"receipt":"r","value":{"page":1}}]}');
  assert.equal(await client.extendJob(REFERENCE, 60), true);
  await assert.rejects(client.ackJob(REFERENCE, new Map()), TypeError);
  await assert.rejects(client.ackJob(REFERENCE, { small: true }), JobCancelledError);
  await assert.rejects(client.ackJob(REFERENCE, new Result(new Uint8Array(2 << 20))), JobCancelledError);
  assert.deepEqual(requests.slice(5), ['POST videos/subscriptions/workers/ack {"receipts":["r"]}']);
});

const trace = (digit: string) => ({ traceparent: `00-${digit.repeat(32)}-${digit.repeat(16)}-01` });

test("a container's result continues the trace of the job that it has read, if its headers have room", async () => {
  const read = { results: [{ message: { id: "j", created_at, headers: { ...trace("1"), "spillway-progress": "7" } } }] };
  const { client, requests } = scripted(read, { results: [{}] }, { results: [{}] }, { results: [{}] });
  const message = await client.readJob(REFERENCE);
  assert.equal(message.last_progress, 7);
  assert.throws(() => message.progress(8), /use client.reportProgress/);
  const full = Object.fromEntries(Array.from({ length: 59 }, (_, i) => [`h${i}`, "v"]));
  for (const headers of [undefined, trace("2"), full]) await client.ackJob(REFERENCE, new Result("", { headers }));
  assert.deepEqual(requests.slice(1).map((request) => JSON.parse(request.split(" ")[2]).results[0].headers), [trace("1"), trace("2"), full]);
});
