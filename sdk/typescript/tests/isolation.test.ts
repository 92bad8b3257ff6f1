// A last delivery that follows an expired claim runs alone in its process.
import assert from "node:assert/strict";
import { test, type TestContext } from "node:test";
import { type ConsumerOptions, type Message, PriorityConsumer, type SubscriptionConfig } from "spillway-mq";
import { advance, holdTimers } from "./clock.js";
import { fireTimer, setUp, until } from "./support.js";

const UNRELATED_LIMIT = 60;

/** Creates a subscription that allows two deliveries. */
async function setUpQueue(config: SubscriptionConfig = {}) {
  const dead = await setUp();
  const fixture = await setUp({ max_deliveries: 2, dead_letter_topic: dead.topic, ...config });
  const { client, topic, producer } = fixture;
  const post = (action: string, body: Record<string, unknown>): Promise<any> => client.call("POST", `/v1/topics/${topic}/subscriptions/s/${action}`, body);
  /** Sends a message and claims it, as another worker does. The returned function lets that claim expire, as a crash does. */
  const claimElsewhere = async (body: string): Promise<() => Promise<unknown>> => {
    await producer.send(body);
    const { messages } = await post("claims", { max_messages: 1, wait: 20 });
    return () => fixture.expire(messages[0].receipt);
  };
  const inFlight = async (): Promise<number> => (await client.getSubscription(topic, "s")).status.in_flight;
  return { ...fixture, post, claimElsewhere, inFlight };
}

/** Returns a handler that runs until `finish` is called with its body. `starts` has what was running at each start. */
function gatedHandler(t: TestContext) {
  const running = new Map<string, () => void>();
  const starts: string[] = [];
  const attempts: Record<string, number> = {};
  let isOpen = false;
  const handler = async ({ body, attempt }: Message): Promise<void> => {
    attempts[`${body}`] = attempt;
    starts.push([`${body}`, ...running.keys()].join(" beside "));
    if (!isOpen) await new Promise<void>((resolve) => running.set(`${body}`, resolve));
  };
  const started = (body: string): Promise<void> => until(() => running.has(body));
  const finish = (body: string): void => {
    running.get(body)!();
    running.delete(body);
  };
  /** Runs a consumer until the test ends. */
  const run = <C extends { run(): Promise<void>; stop(): void }>(consumer: C): C => {
    const done = consumer.run();
    t.after(() => {
      isOpen = true;
      consumer.stop();
      for (const body of running.keys()) finish(body);
      return done;
    });
    return consumer;
  };
  const options: ConsumerOptions = { handler, concurrency: 4, wait: 20 };
  return { options, starts, attempts, started, finish, run };
}

test("a marked message waits for running handlers and their acks, and nothing is claimed until it ends", async (t) => {
  const { producer, consumer, claimElsewhere, inFlight, requests } = await setUpQueue({ ordering: "key" });
  const { options, starts, attempts, started, finish, run } = gatedHandler(t);
  const crash = await claimElsewhere("suspect");
  for (const body of ["first", "follower"]) producer.send(body, { key: "k" });
  await producer.flush();
  const worker = run(consumer(options));
  await started("first");
  await crash();
  await until(() => requests.release.length > 0);
  assert.deepEqual([worker.health().active, worker.health().waiting], [1, 1]);
  const claims = requests.claims.length;
  finish("first");
  await started("suspect");
  assert.equal(await inFlight(), 1);
  assert.equal(requests.claims.length, claims);
  finish("suspect");
  await started("follower");
  assert.deepEqual([starts, attempts], [["first", "suspect", "follower"], { first: 1, suspect: 2, follower: 1 }]);
});

for (const ordering of ["none", "key"] as const) {
  test(`a marked message runs before those that precede it in its claim, with ordering ${ordering}`, async (t) => {
    const { producer, consumer, post, claimElsewhere, inFlight } = await setUpQueue({ ordering });
    const { options, starts, attempts, started, finish, run } = gatedHandler(t);
    await producer.send("other", { key: "k" });
    const { messages } = await post("claims", { max_messages: 1, wait: 20 });
    const crash = await claimElsewhere("suspect");
    await post("release", { receipts: [messages[0].receipt], delay: 0, count_delivery: false });
    await crash();
    await until(async () => (await inFlight()) === 0);
    run(consumer(options));
    await until(() => starts.length > 0);
    assert.deepEqual(starts, ["suspect"]);
    finish("suspect");
    await started("other");
    assert.deepEqual([starts, attempts], [["suspect", "other"], { suspect: 2, other: 1 }]);
  });
}

test("of several marked messages, the process holds one at a time", async (t) => {
  const queues = [await setUpQueue(), await setUpQueue()];
  const { options, starts, attempts, started, finish, run } = gatedHandler(t);
  const crashes = [await queues[0].claimElsewhere("a"), await queues[0].claimElsewhere("b"), await queues[1].claimElsewhere("c")];
  for (const crash of crashes) await crash();
  for (const { inFlight } of queues) await until(async () => (await inFlight()) === 0);
  for (const { consumer } of queues) run(consumer(options));
  for (let i = 0; i < 3; i++) {
    await until(() => starts.length > i);
    await started(starts[i]);
    assert.equal((await queues[0].inFlight()) + (await queues[1].inFlight()), 1);
    finish(starts[i]);
  }
  assert.deepEqual(attempts, { a: 2, b: 2, c: 2 });
});

for (const kind of ["the sources of a PriorityConsumer", "unrelated consumers"]) {
  test(`a marked message runs alone among ${kind}`, async (t) => {
    const [own, other] = [await setUpQueue(), await setUpQueue()];
    const { options, starts, attempts, started, finish, run } = gatedHandler(t);
    const crash = await own.claimElsewhere("suspect");
    await other.producer.send("before");
    const sources = [own, other].map(({ topic }) => ({ topic, subscription: "s" }));
    const [worker] = kind === "unrelated consumers"
      ? [own, other].map(({ consumer }) => run(consumer(options)))
      : [run(new PriorityConsumer(own.client, sources, options))];
    await started("before");
    await crash();
    await until(() => worker.health().waiting === 1 || starts.length > 1);
    await other.producer.send("after");
    finish("before");
    await started("suspect");
    assert.equal(await other.inFlight(), 0);
    finish("suspect");
    await started("after");
    assert.deepEqual([starts, attempts.after], [["before", "suspect", "after"], 1]);
  });
}

test("last attempts that follow ordinary failures run concurrently", async (t) => {
  const { producer, consumer, post } = await setUpQueue();
  const { options, starts, attempts, run } = gatedHandler(t);
  for (const body of "ab") producer.send(body);
  await producer.flush();
  const { messages } = await post("claims", { max_messages: 2 });
  await post("release", { receipts: messages.map(({ receipt }: { receipt: string }) => receipt), reason: "failed" });
  run(consumer(options));
  await until(() => starts.length === 2);
  assert.deepEqual(attempts, { a: 2, b: 2 });
});

test("a stop gives back a waiting message uncounted, and the other consumers continue", async (t) => {
  const [own, other] = [await setUpQueue(), await setUpQueue()];
  const { options, starts, started, run } = gatedHandler(t);
  const crash = await own.claimElsewhere("suspect");
  await other.producer.send("before");
  const [worker] = [own, other].map(({ consumer }) => run(consumer(options)));
  await started("before");
  await crash();
  await until(() => worker.health().waiting === 1);
  worker.stop();
  await until(() => worker.health().state === "stopped");
  await other.producer.send("after");
  await started("after");
  const { messages } = await own.post("claims", { max_messages: 1 });
  assert.deepEqual([starts, messages[0].attempt, messages[0].run_alone], [["before", "after beside before"], 2, true]);
});

test("a hung handler does not hold up a marked message, nor a hung marked message the others", async (t) => {
  const { producer, consumer, claimElsewhere, warnings } = await setUpQueue({ backoff: [600] });
  const { options, starts, started, run } = gatedHandler(t);
  const crash = await claimElsewhere("suspect");
  await producer.send("hung");
  const worker = run(consumer({ ...options, timeout: 0.01 }));
  const outlastGrace = async (timeouts: number): Promise<void> => {
    await until(() => warnings.length === timeouts);
    advance(5);
  };
  await started("hung");
  await crash();
  await until(() => worker.health().waiting === 1);
  await outlastGrace(1);
  await started("suspect");
  await producer.send("after");
  await outlastGrace(2);
  await started("after");
  assert.deepEqual(starts, ["hung", "suspect beside hung", "after beside hung beside suspect"]);
});

test("unrelated consumers are waited for, and paused, only up to a limit", async (t) => {
  const [own, other] = [await setUpQueue(), await setUpQueue()];
  holdTimers(UNRELATED_LIMIT);
  const { options, starts, started, finish, run } = gatedHandler(t);
  const crashes = [await own.claimElsewhere("crowded"), await own.claimElsewhere("slow")];
  await other.producer.send("endless");
  for (const { consumer } of [own, other]) run(consumer(options));
  await started("endless");
  await crashes[0]();
  await fireTimer(UNRELATED_LIMIT);
  await started("crowded");
  assert.deepEqual(own.warnings.map(({ code }) => code), ["not_isolated"]);
  for (const body of ["endless", "crowded"]) finish(body);

  await crashes[1]();
  await started("slow");
  await other.producer.send("after");
  await fireTimer(UNRELATED_LIMIT);
  await started("after");
  assert.deepEqual(starts, ["endless", "crowded beside endless", "slow", "after beside slow"]);
});
