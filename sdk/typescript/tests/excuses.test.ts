// Only a job's own failure uses up an attempt.
import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { existsSync } from "node:fs";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { setImmediate } from "node:timers/promises";
import { Client, type Consumer, type Message, PriorityConsumer } from "spillway-mq";
import { advance, holdTimers } from "./clock.js";
import { fireTimer, proxy, setUp, token, until, watchRequests } from "./support.js";

async function setUpQueue(max_deliveries: number) {
  const { fetch, open } = watchRequests();
  const fixture = await setUp({ max_deliveries, dead_letter_topic: (await setUp()).topic }, { fetch });
  const { client, topic, requests } = fixture;
  const post = (action: string, body: Record<string, unknown>): Promise<any> => client.call("POST", `/v1/topics/${topic}/subscriptions/s/${action}`, body);
  const counts = (): boolean[] => requests.extend.flatMap((request) => request.count_delivery ?? []);
  return { ...fixture, open, post, counts };
}

test("a job that ignores drain_timeout keeps its attempt", async () => {
  const { producer, consumer, requests, open, expire, post } = await setUpQueue(1);
  await producer.send("a");
  const worker: Consumer = consumer({ handler: () => new Promise(() => worker.stop()), drain_timeout: 0 });
  const running = worker.run();
  await until(() => requests.extend.length > 0 && open.length === 0);
  await fireTimer(1); // the time that a cancelled handler has to return
  await running;
  await expire(...requests.extend[0].receipts);
  const { messages } = await post("claims", { wait: 20 });
  assert.deepEqual(messages.map(({ attempt }: Message) => attempt), [1]);
});

test("by default, a stop waits for handlers and their acks without a deadline", async (t) => {
  const { client, topic, producer, consumer } = await setUp();
  await producer.send("a");
  const timers = holdTimers(10);
  let [isAway, refusals] = [true, 0];
  const url = await proxy(t, (request, response, forward) => (isAway && request.url?.endsWith("/ack") ? (refusals++, response.destroy()) : forward()));
  const handler = async (): Promise<void> => {
    worker.stop();
    await setImmediate();
    assert.deepEqual(timers(), []);
  };
  const worker: Consumer = consumer({ handler }, new Client(url, { token }));
  const running = worker.run();
  await until(() => refusals > 0);
  for (const deadline of [10, 3]) await fireTimer(deadline);
  const before = refusals;
  await until(() => refusals > before + 1 || worker.health().state === "stopped");
  isAway = false;
  await running;
  const { status } = await client.getSubscription(topic, "s");
  assert.deepEqual([status.ready, status.in_flight, status.delayed], [0, 0, 0]);
});

test("a last attempt is excused while it waits to run alone", async () => {
  const { producer, seal, consumer, expire, post, counts } = await setUpQueue(2);
  await producer.send("crashed");
  const { messages } = await post("claims", {});
  await producer.send("long");
  await seal();
  let atStart: boolean[] = [];
  const handler = async ({ attempt }: Message): Promise<void> => {
    if (attempt === 2) return void (atStart = counts());
    await expire(messages[0].receipt);
    await until(() => counts().length > 0);
  };
  await consumer({ handler, concurrency: 2 }).run();
  assert.deepEqual(atStart, [false, true]);
});

test("a pool claims last attempts only for free slots", async () => {
  const { client, topic, producer, seal, requests, open } = await setUpQueue(1);
  for (const body of "abcdef") producer.send(body);
  await seal();
  const ready: number[] = [];
  const pollsWithoutSlot: number[] = [];
  const handler = async (): Promise<void> => {
    const before = requests.claims.length;
    // While a message is ready, the server responds to a poll at once. Each round trip gives the pool time to send another.
    for (let i = 0; i < 3 && ready.length < 5; i++) {
      await client.getTopic(topic);
      await until(() => open.length === 0 || requests.claims.length > before + 1);
    }
    pollsWithoutSlot.push(requests.claims.length - before);
    ready.push((await client.getSubscription(topic, "s")).status.ready);
    advance(0.15); // the pool then claims ahead, and no longer trusts a partial claim
  };
  await new PriorityConsumer(client, [{ topic, subscription: "s" }], { handler, concurrency: 1, wait: 0.1 }).run();
  assert.deepEqual(ready, [5, 4, 3, 2, 1, 0]);
  assert.ok(Math.max(...pollsWithoutSlot) <= 1, `${pollsWithoutSlot}`); // its response tells the pool to wait for a slot
});

test("a worker removes only the temporary bodies of dead workers", async (t) => {
  const { topic, producer } = await setUp();
  for (const body of "abc") await producer.send(body);
  const TMPDIR = await mkdtemp(join(tmpdir(), "s"));
  t.after(() => rm(TMPDIR, { recursive: true }));
  const program = `import { Client, Consumer } from "spillway-mq";
    const client = new Client(process.env.SPILLWAY_ENDPOINT, { token: process.env.SPILLWAY_TOKEN });
    const handler = async (message) => new Promise(await message.file().then((path) => () => console.log(path)));
    await new Consumer(client, "${topic}", "s", { handler, max_messages: 1 }).run();`;
  const start = async () => {
    const worker = spawn(process.execPath, ["--input-type=module", "--eval", program], { env: { ...process.env, TMPDIR } });
    t.after(() => worker.kill("SIGKILL"));
    return { worker, path: `${(await once(worker.stdout, "data"))[0]}`.trim() };
  };
  const [live, dead] = [await start(), await start()];
  dead.worker.kill("SIGKILL");
  await once(dead.worker, "exit");
  assert.ok(existsSync(dead.path));
  await start();
  assert.deepEqual([existsSync(live.path), existsSync(dead.path)], [true, false]);
});
