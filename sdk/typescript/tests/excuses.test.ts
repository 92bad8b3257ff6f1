// Only a job's own failure uses up an attempt.
import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { existsSync } from "node:fs";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { Client, type Consumer, type Message, PriorityConsumer } from "spillway-mq";
import { holdTimers, proxy, setUp, token, until } from "./support.js";

const LIMIT = { timeout: 60_000 };

async function setUpQueue(max_deliveries: number) {
  const fixture = await setUp({ max_deliveries, dead_letter_topic: (await setUp()).topic });
  const { client, topic, requests } = fixture;
  const post = (action: string, body: Record<string, unknown>): Promise<any> => client.call("POST", `/v1/topics/${topic}/subscriptions/s/${action}`, body);
  const counts = (): boolean[] => requests.extend.flatMap((request) => request.count_delivery ?? []);
  return { ...fixture, post, counts };
}

test("a job that ignores drain_timeout keeps its attempt", LIMIT, async () => {
  const { producer, consumer, requests, post } = await setUpQueue(1);
  await producer.send("a");
  const worker: Consumer = consumer({ handler: () => new Promise(() => worker.stop()), drain_timeout: 0 });
  await worker.run();
  await post("extend", { receipts: requests.extend[0].receipts, visibility_timeout: 1 });
  const { messages } = await post("claims", { wait: 20 });
  assert.deepEqual(messages.map(({ attempt }: Message) => attempt), [1]);
});

test("by default, a stop waits for handlers and their acks without a deadline", LIMIT, async (t) => {
  const { client, topic, producer, consumer } = await setUp();
  await producer.send("a");
  const timers = holdTimers(t, 3);
  let isAway = true;
  const url = await proxy(t, (request, response, forward) => (isAway && request.url?.endsWith("/ack") ? response.destroy() : forward()));
  const handler = async (): Promise<void> => {
    worker.stop();
    await sleep(10);
    assert.ok(!timers().some(({ seconds }) => seconds === 30));
  };
  const worker: Consumer = consumer({ handler }, new Client(url, { token }));
  const running = worker.run();
  const deadlines = () => timers().filter(({ seconds }) => seconds === 3 || seconds === 10);
  await until(() => deadlines().length === 2);
  await sleep(100); // the ack has been sent
  for (const { fire } of deadlines()) fire();
  await sleep(100);
  isAway = false;
  await running;
  const { status } = await client.getSubscription(topic, "s");
  assert.deepEqual([status.ready, status.in_flight, status.delayed], [0, 0, 0]);
});

test("a last attempt is excused while it waits to run alone", LIMIT, async () => {
  const { producer, seal, consumer, post, counts } = await setUpQueue(2);
  await producer.send("crashed");
  const { messages } = await post("claims", {});
  await producer.send("long");
  await seal();
  let atStart: boolean[] = [];
  const handler = async ({ attempt }: Message): Promise<void> => {
    if (attempt === 2) return void (atStart = counts());
    await post("extend", { receipts: [messages[0].receipt], visibility_timeout: 1 });
    await until(() => counts().length > 0);
  };
  await consumer({ handler, concurrency: 2 }).run();
  assert.deepEqual(atStart, [false, true]);
});

test("a pool claims last attempts only for free slots", LIMIT, async () => {
  const { client, topic, producer, seal, requests } = await setUpQueue(1);
  for (const body of "abcdef") producer.send(body);
  await seal();
  const ready: number[] = [];
  const handler = async (): Promise<void> => {
    await sleep(150); // long enough for a poll without a slot
    ready.push((await client.getSubscription(topic, "s")).status.ready);
  };
  await new PriorityConsumer(client, [{ topic, subscription: "s" }], { handler, concurrency: 1, wait: 0.5 }).run();
  assert.deepEqual(ready, [5, 4, 3, 2, 1, 0]);
  assert.ok(requests.claims.length <= 15, `${requests.claims.length} claims`);
});

test("a worker removes only the temporary bodies of dead workers", LIMIT, async (t) => {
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
