// Looking up a job's result, and waiting for it or for the end of a subscription.
import assert from "node:assert/strict";
import { test, type TestContext } from "node:test";
import { Client, DeadLetter, type Message, NotFoundError, Result, type SubscriptionConfig, WaitTimeoutError } from "spillway-mq";
import { advance } from "./clock.js";
import { proxy, setUp, token, until } from "./support.js";

/** A server returns a body of up to 32 MiB inline. */
const LARGE = Buffer.alloc(33 << 20);

function handler({ body }: Message): Result | undefined {
  if (`${body}` === "bad") throw new DeadLetter("bad input");
  if (`${body}` === "plain") return undefined;
  return new Result(`${body}` === "large" ? LARGE : `${body}`.toUpperCase());
}

/** `work` runs a consumer until the test ends. `paths` has the requests of `sender`, which fail while `outage.requests` is above 0. */
async function setUpLookups(t: TestContext, config: SubscriptionConfig = {}) {
  const [results, dead] = [(await setUp()).topic, (await setUp()).topic];
  const fixture = await setUp({ result_topic: results, result_lookup: 600, dead_letter_topic: dead, max_deliveries: 5, ...config });
  const [paths, logged, outage] = [[] as string[], [] as string[], { requests: 0 }];
  const url = await proxy(t, (request, response, forward) => {
    paths.push(request.url!);
    if (outage.requests === 0) return forward();
    outage.requests--;
    return response.writeHead(502).end();
  });
  const sender = new Client(url, { token, retry_for: 0, on_warning: (text) => logged.push(text) });
  const send = async (body: string, delay?: number): Promise<string> => {
    const { id, delayed_id } = await fixture.producer.send(body, { delay });
    return (id ?? delayed_id)!;
  };
  const work = (): void => {
    const worker = fixture.consumer({ handler });
    const running = worker.run();
    t.after(() => (worker.stop(), running));
  };
  return { ...fixture, results, sender, paths, logged, outage, send, work };
}

test("a lookup has the state of its job, and reads the subscription once", async (t) => {
  const { sender, topic, paths, send, work } = await setUpLookups(t);
  const ids = [await send("good"), await send("plain"), await send("bad")];
  for (const id of ids) assert.equal((await sender.getResult(topic, "s", id)).state, "pending");
  assert.deepEqual(paths.map((path) => path.split("?")[0].split("/").at(-1)), ["s", ...ids]);
  work();
  const jobs = await Promise.all(ids.map((id) => sender.waitForResult(topic, "s", id)));
  assert.deepEqual(jobs.map(({ state }) => state), ["succeeded", "finished", "dead_lettered"]);
  assert.deepEqual([`${jobs[0].result?.body}`, jobs[0].message_id, jobs[1].result], ["GOOD", ids[0], undefined]);
  assert.throws(() => Reflect.get(jobs[0], "job_id"), /is message_id/);
});

test("the large result of a delayed job is downloaded at once, or on demand", async (t) => {
  const { client, topic, results, send, work } = await setUpLookups(t);
  await client.updateTopic(topic, { delays: "allowed" });
  const id = await send("large", 1);
  work();
  assert.ok((await client.waitForResult(topic, "s", id, { result_topic: results })).result!.body.equals(LARGE));
  const { result } = await client.getResult(topic, "s", id, { download: false });
  assert.throws(() => result!.body, /not been downloaded/);
  assert.ok((await result!.bytes()).equals(LARGE));
});

test("a changed result topic is read again", async (t) => {
  const { client, sender, topic, paths, send } = await setUpLookups(t);
  const [id, other] = [await send("good"), (await setUp()).topic];
  await sender.getResult(topic, "s", id);
  await client.updateSubscription(topic, "s", { result_topic: other });
  assert.equal((await sender.getResult(topic, "s", id)).state, "pending");
  assert.match(paths.at(-1)!, new RegExp(`${other}/results/`));
});

test("a wait survives an outage that outlasts retry_for", async (t) => {
  const { sender, topic, outage, logged, send, work } = await setUpLookups(t);
  const id = await send("good");
  outage.requests = 3;
  work();
  assert.equal(`${(await sender.waitForResult(topic, "s", id)).result?.body}`, "GOOD");
  assert.deepEqual([outage.requests, logged.length], [0, 1]);
});

test("concurrent waits share a request, and each gets its own outcome", async (t) => {
  const { client, sender, topic, results, paths, send, work } = await setUpLookups(t);
  const ids = await Promise.all(Array.from({ length: 150 }, (_, i) => send(`job ${i}`)));
  work();
  const jobs = await Promise.all(ids.map((id) => client.waitForResult(topic, "s", id)));
  assert.deepEqual(jobs.map(({ result }) => result?.text()), ids.map((_, i) => `JOB ${i}`));
  const outcome = (id: string) => sender.waitForResult(topic, "s", id, { result_topic: results }).then(({ state }) => state, ({ code }) => code);
  const outcomes = await Promise.all(["no-id", "0000000000000000-7", ...ids].map(outcome));
  assert.deepEqual([outcomes, paths.length], [["invalid_argument", "message_not_found", ...ids.map(() => "succeeded")], 1]);
});

test("a wait ends with its timeout or its signal", async (t) => {
  const { sender, topic, outage, paths, send } = await setUpLookups(t);
  const id = await send("good");
  const hurried = assert.rejects(sender.waitForResult(topic, "s", id, { timeout: 0.05 }), WaitTimeoutError);
  await until(() => paths.some((path) => path.includes("&wait=0.05&")));
  advance(0.05);
  await hurried;
  const [cancel, seen] = [new AbortController(), paths.length];
  const waiting = sender.waitForResult(topic, "s", id, { signal: cancel.signal });
  await until(() => paths.length > seen);
  cancel.abort(new Error("enough"));
  await assert.rejects(waiting, /enough/);
  outage.requests = 1;
  await assert.rejects(sender.waitForEnd(topic, "s", { timeout: 0 }), /wait_timeout.*last request failed.*502/);
});

test("a permanent error ends a wait", async (t) => {
  const { client, topic, send } = await setUpLookups(t, { result_lookup: 0 });
  await client.createSubscription(topic, "plain");
  const id = await send("good");
  for (const name of ["s", "plain"]) await assert.rejects(client.waitForResult(topic, name, id), { code: "result_lookup_disabled" });
  await assert.rejects(client.waitForEnd(topic, "missing"), NotFoundError);
});

test("the end has the totals", async (t) => {
  const { client, topic, send, seal, work } = await setUpLookups(t, { completion_topic: (await setUp()).topic });
  for (const body of ["good", "plain", "bad"]) await send(body);
  await seal();
  work();
  assert.deepEqual((await client.waitForEnd(topic, "s")).status.completion?.totals, { succeeded: 2, dead_lettered: 1, removed: 0 });
});

test("the end waits for the announcement only if there are totals", async (t) => {
  const unannounced = { end: true, totals: {} };
  const statuses = [{}, unannounced, { ...unannounced, completion: { round: 1 } }, {}, { end: true }];
  const client = new Client(await proxy(t, (_, response) => response.end(JSON.stringify({ status: statuses.shift() }))));
  assert.equal((await client.waitForEnd("t", "s")).status.completion?.round, 1);
  assert.deepEqual(await client.waitForEnd("t", "s"), { status: { end: true } });
});
