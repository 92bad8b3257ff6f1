// A handler as a Lambda function, with the events of a real trigger.
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { test } from "node:test";
import { setImmediate } from "node:timers/promises";
import { AuthError, ClaimLostError, Client, DeadLetter, extendClaim, handOff, HandlerTimeoutError, InvalidArgumentError } from "spillway-mq";
import { type JobReference, lambdaHandler, type Message, Postpone, Retry, UnavailableError } from "spillway-mq";
import { heldTimer, holdTimers } from "./clock.js";
import { endpoint, fireTimer, proxy, token, until, watchRequests } from "./support.js";
import { type Event, eventOf, serve, setUpTrigger, untilCancelled, withEndpoint } from "./trigger-support.js";

const NO_FAILURES = { batchItemFailures: [] };
const mustNotRun = (): never => assert.fail("the handler has run");
const remaining = (seconds: number) => ({ getRemainingTimeInMillis: () => 1000 * seconds });
const throwing = (error: unknown) => () => Promise.reject(error);

test("a job gets the consumer's message through its middleware, and costs a start and an ack", async (t) => {
  const { client, topic, producer, queueEvents, options, requests, drained } = await setUpTrigger(t);
  const [key, body, headers] = [Buffer.from([0xff, 0]), Buffer.from([0xfe, 1, 2]), { kind: "paid", control: "a\u0001b" }];
  const sent = producer.send(body, { key, headers });
  const next = await queueEvents();
  const seen: (Message | string)[] = [];
  const handler = lambdaHandler({
    ...options,
    handler: (message) => seen.push(message),
    middleware: [(_, proceed) => (seen.push("middleware"), proceed())],
  });
  assert.deepEqual(await handler(await next(), remaining(900)), NO_FAILURES);
  const { id, created_at } = await client.getMessage(topic, (await sent).id!);
  const fields = { id, jobId: id, key, body, headers: { ...headers, "spillway-hops": "1" }, dedup_id: undefined, attempt: 1, last_attempt: false, created_at };
  assert.deepEqual(seen, ["middleware", { ...fields, topic, subscription: "s" }]);
  assert.deepEqual([requests.extend.length, requests.ack.length, requests.release.length], [1, 1, 0]);
  await drained();
  const trigger = await client.getTrigger(topic, "s");
  assert.deepEqual([trigger.mode, trigger.job_timeout], ["async", 600]);
});

test("of concurrent, repeated and purged events, the handler runs once", async (t) => {
  const { client, topic, producer, queueEvents, options, warnings } = await setUpTrigger(t);
  producer.send("a");
  const next = await queueEvents();
  const event = await next();
  let [runs, returned] = [0, 0];
  const handler = lambdaHandler({ ...options, handler: () => (runs++, until(() => returned === 4 || runs > 1)) });
  await Promise.all(Array.from({ length: 5 }, () => handler(event).then(() => returned++)));
  assert.deepEqual(await handler(event), NO_FAILURES);
  await producer.send("b");
  const purged = await next();
  await client.purgeSubscription(topic, "s");
  await handler(purged);
  assert.deepEqual([runs, warnings], [1, []]);
});

test("a job that outlives its timeout is cancelled and retried, and a late event is dropped", async (t) => {
  const { fetch, receipts } = watchRequests();
  const { client, topic, producer, queueEvents, options, requests, failures, expire, drained } = await setUpTrigger(t, {}, "s", { fetch });
  producer.send("a");
  producer.send("b");
  const next = await queueEvents({ job_timeout: 900 });
  const [slow, late] = [await next(), await next()];
  const timers = holdTimers(800);
  const limits: number[] = [];
  const outlive = (message: Message): Promise<void> => {
    limits.push(requests.extend[0].visibility_timeout, timers()[0].seconds);
    timers()[0].fire();
    return untilCancelled(message);
  };
  await lambdaHandler({ ...options, handler: outlive })(slow);
  assert.ok(failures[0] instanceof ClaimLostError);
  assert.deepEqual([limits, requests.ack, requests.release], [[900, 900], [], []]);

  await expire(receipts[0], late.Records[0].receiptHandle);
  /** Ends the delay of the next retry early, as an operator would. */
  const nextRetry = async (): Promise<Event> => {
    let event: Event | undefined;
    void next().then((received) => (event = received));
    await until(async () => {
      await client.call("POST", `/v1/topics/${topic}/subscriptions/s/pending`, { action: "retry", all: true });
      return event;
    });
    return event!;
  };
  const retry = await nextRetry();
  const attempts: number[] = [];
  const handler = lambdaHandler({ ...options, handler: ({ attempt }) => attempts.push(attempt) });
  await handler(late);
  assert.deepEqual<number[]>(attempts, []);
  await handler(retry);
  await handler(await nextRetry());
  assert.deepEqual(attempts.toSorted(), [1, 2]); // a timeout before the start does not count
  await drained();
});

test("a job survives lost responses to its start and its ack", async (t) => {
  const { producer, queueEvents, options, requests, faults, drained } = await setUpTrigger(t);
  producer.send("a");
  const next = await queueEvents();
  Object.assign(faults, { extend: ["lose", "entry"], ack: ["lose"] });
  let runs = 0;
  await lambdaHandler({ ...options, handler: () => runs++ })(await next());
  assert.deepEqual([runs, requests.extend.length, new Set(requests.extend.map((request) => request.start)).size], [1, 3, 1]);
  await drained();
});

test("an invocation fails if its job cannot start, and Lambda's retry then runs it", async (t) => {
  const { producer, queueEvents, options, drained } = await setUpTrigger(t);
  producer.send("a");
  const event = await (await queueEvents())();
  const away = new Client(await proxy(t, (_, response) => response.writeHead(503).end()));
  await assert.rejects(lambdaHandler({ client: away, handler: mustNotRun })(event, remaining(1)), UnavailableError);
  await assert.rejects(lambdaHandler({ client: new Client(endpoint), handler: mustNotRun })(event), AuthError);
  await assert.rejects(withEndpoint(undefined, () => lambdaHandler({ handler: mustNotRun }))(event), /set SPILLWAY_ENDPOINT/);
  let runs = 0;
  await lambdaHandler({ ...options, client: undefined, handler: () => runs++ })(event); // configured by the environment
  assert.equal(runs, 1);
  await drained();
});

test("an invocation fails if the outcome of its job is refused", async (t) => {
  const { producer, queueEvents, options } = await setUpTrigger(t);
  for (const body of ["a", "b", "c"]) producer.send(body);
  const next = await queueEvents();
  const refusal = JSON.stringify({ error: { code: "forbidden", message: "no right" } });
  const url = await proxy(t, (request, response, forward) => (request.url!.endsWith("/extend") ? forward() : response.writeHead(403).end(refusal)));
  for (const handler of [() => {}, throwing(new Error("failed")), throwing(new Postpone(1))]) {
    await assert.rejects(lambdaHandler({ ...options, client: new Client(url, { token }), handler })(await next()), AuthError);
  }
});

test("a failed job is released as a consumer would release it, and its invocation succeeds", async (t) => {
  const cases = [
    { error: new RangeError("bad"), want: { reason: "RangeError: bad" } }, // the server chooses the delay
    { error: new Retry(600), want: { reason: "retry after 600 s", delay: 600 } },
    { error: new Postpone(600), want: { reason: "postponed by the handler", delay: 600, count_delivery: false } },
    { error: new DeadLetter("hopeless"), want: { reason: "hopeless", dead_letter: true } },
  ];
  for (const { error, want } of cases) {
    const { producer, queueEvents, options, requests, failures, warnings, deadLetter } = await setUpTrigger(t);
    producer.send("a");
    const next = await queueEvents();
    assert.deepEqual(await lambdaHandler({ ...options, handler: throwing(error) })(await next()), NO_FAILURES);
    const [{ receipts: _, stack_trace, ...release }] = requests.release;
    assert.deepEqual([release, requests.release.length, warnings], [want, 1, []]);
    assert.deepEqual([stack_trace, failures], error instanceof Postpone ? [undefined, []] : [error.stack, [error]]);
    if (error instanceof DeadLetter) assert.equal(`${(await deadLetter()).body}`, "a");
  }
});

test("a job is released shortly before the function's deadline", async (t) => {
  const timers = holdTimers(800);
  const { producer, queueEvents, options, warnings, failures, deadLetter } = await setUpTrigger(t, { max_deliveries: 1 });
  producer.send("a");
  const next = await queueEvents();
  const handler = (message: Message): unknown => (timers()[0].fire(), untilCancelled(message));
  await lambdaHandler({ ...options, handler })(await next(), remaining(900));
  assert.ok(failures[0] instanceof HandlerTimeoutError);
  assert.deepEqual(warnings.map(({ code }) => code), ["handler_timeout"]);
  assert.match(JSON.stringify((await deadLetter()).headers), /about to exceed its timeout/);
});

for (const mode of ["async", "sync"]) {
  test(`an invocation in the mode ${mode} reports a handler that ignores the deadline, and lasts as long as it`, async (t) => {
    holdTimers(1);
    const { fetch, open } = watchRequests();
    const { producer, queueEvents, options, warnings, deadLetter } = await setUpTrigger(t, { max_deliveries: 1 }, "s", { fetch });
    producer.send("a");
    const event = mode === "async" ? await (await queueEvents())() : eventOf({});
    let finish!: () => void;
    let report!: (error: unknown) => void;
    const reported = new Promise((resolve) => (report = resolve));
    const handler = (): Promise<void> => (heldTimer(895)!.fire(), new Promise((resolve) => (finish = resolve)));
    const invocation = lambdaHandler({ ...options, handler, on_failure: (...details) => report(details) })(event, remaining(900));
    let hasEnded = false;
    void invocation.finally(() => (hasEnded = true));

    await fireTimer(1.25); // the time that the handler has to return
    await reported;
    if (mode === "async") assert.match(JSON.stringify((await deadLetter()).headers), /about to exceed its timeout/);
    assert.deepEqual(warnings.map(({ code }) => code), ["handler_timeout", "handler_abandoned"]);
    await until(() => open.length === 0);
    await setImmediate();
    assert.equal(hasEnded, false);
    finish();
    assert.equal((await invocation).batchItemFailures.length, mode === "async" ? 0 : 1);
  });
}

test("a handler is cancelled 1 to 5 seconds before the deadline", async () => {
  const timers = holdTimers(0.5);
  const delays: number[] = [];
  const handler = lambdaHandler({ handler: () => void delays.push(timers()[0].seconds) });
  for (const timeout of [1, 3, 30, 900]) await handler(eventOf({}), remaining(timeout));
  assert.deepEqual(delays, [0.5, 2, 27, 895]);
});

test("a handler can extend its job, and is cancelled if that reveals a lost claim", async (t) => {
  const { client, topic, producer, queueEvents, options, failures, requests } = await setUpTrigger(t);
  producer.send("a");
  const next = await queueEvents({ job_timeout: 3600 });
  const timers = holdTimers(1800);
  const hoursLeft = (): number[] => timers().map(({ seconds }) => Math.round(seconds / 3600));
  const observed: unknown[] = [];
  const handler = async (message: Message): Promise<void> => {
    observed.push(hoursLeft());
    await extendClaim(message, 7200);
    observed.push(hoursLeft(), requests.extend[1].visibility_timeout, message.signal.aborted);
    await client.purgeSubscription(topic, "s");
    await assert.rejects(extendClaim(message, 600), ClaimLostError);
    observed.push(message.signal.aborted);
  };
  await lambdaHandler({ ...options, handler })(await next());
  assert.deepEqual([observed, failures.length, requests.ack, requests.release], [[[1], [2], 7200, false, true], 1, [], []]);
  assert.deepEqual(hoursLeft(), []);
});

test("another client extends, retries, acknowledges and dead-letters a job that was handed off", async (t) => {
  const { topic, producer, queueEvents, options, requests, status, drained, deadLetter } = await setUpTrigger(t);
  producer.send("a");
  const next = await queueEvents();
  const other = new Client(endpoint, { token });
  const nextJob = async (): Promise<JobReference> => {
    let text = "";
    await lambdaHandler({ ...options, handler: (message) => (text = JSON.stringify(handOff(message))) })(await next());
    return JSON.parse(text);
  };
  const first = await nextJob();
  assert.deepEqual({ ...first, receipt: "" }, { topic, subscription: "s", receipt: "" });
  assert.deepEqual([requests.ack, (await status()).in_flight], [[], 1]);
  await other.extendJob(first, 3600);
  await other.failJob(first, { delay: 0, reason: "é".repeat(200) });
  const second = await nextJob();
  await assert.rejects(other.extendJob(first, 60), ClaimLostError);
  await other.ackJob(second);
  await drained();
  await producer.send("b");
  await other.deadLetterJob(await nextJob(), { reason: "the container has failed" });
  const { body, headers } = await deadLetter();
  assert.match(`${body} ${JSON.stringify(headers)}`, /^b .*the container has failed/);
  await assert.rejects(other.ackJob(JSON.stringify(first) as never), /job must be an object/);
  await assert.rejects(other.ackJob({ ...first, receipt: "nonsense" }), InvalidArgumentError);
});

test("a job fails if its handler throws after the hand-off, and cannot be handed off later", async (t) => {
  const { producer, queueEvents, options, deadLetter } = await setUpTrigger(t, { max_deliveries: 1 });
  producer.send("a");
  const next = await queueEvents();
  let kept: Message | undefined;
  const handler = (message: Message): never => {
    handOff((kept = message));
    throw new Error("no container");
  };
  await lambdaHandler({ ...options, handler })(await next());
  assert.match(JSON.stringify((await deadLetter()).headers), /no container/);
  assert.throws(() => handOff(kept!), /only while the handler runs/);
});

test("the large body of a job never comes from the event's URL", async (t) => {
  const body = randomBytes(2 << 20);
  let requested = 0;
  const url = await serve(t, (_, response) => response.writeHead(404).end(`${requested++}`));
  // In the second case, the start moves the claim but has no reference, as if the object store had failed.
  for (const hasReference of [true, false]) {
    const { producer, queueEvents, options, drained } = await setUpTrigger(t);
    producer.send(body);
    const event = await (await queueEvents())();
    event.Records[0].body = JSON.stringify({ ...JSON.parse(event.Records[0].body), url });
    let mustFail = !hasReference;
    const address = await proxy(t, (_, response, forward) =>
      forward(() => {
        if (mustFail) response.end(JSON.stringify({ results: [{ error: { code: "corrupt", message: "unreadable" } }] }));
        mustFail = false;
      }),
    );
    let received: Buffer | undefined;
    await lambdaHandler({ ...options, client: new Client(address, { token }), handler: (message) => (received = message.body) })(event);
    assert.deepEqual([received?.equals(body), requested], [true, 0]);
    await drained();
  }
});

test("the jobs of an SQS queue are started and settled by their handles", async (t) => {
  const { producer, queueEvents, options, drained, warnings } = await setUpTrigger(t, {}, "sqs");
  producer.send(`{"order": 17}`);
  const next = await queueEvents();
  const seen: number[][] = [];
  const handler = lambdaHandler<{ order: number }>({
    ...options,
    handler: (message) => {
      if (seen.push([message.json().order, message.attempt]) === 1) throw new Retry(0);
    },
  });
  await handler(await next());
  await handler(await next());
  assert.deepEqual([seen, warnings], [[[17, 1], [17, 2]], []]);
  await drained();
});

test("a batch runs in order, and the later messages of a failed key wait, without any request", async (t) => {
  const { producer, invoke, options, requests, drained } = await setUpTrigger(t, { ordering: "key", backoff: [0] });
  for (const body of ["a1", "a2", "b1", "a3", "b2"]) producer.send(body, { key: body[0] });
  const handled: string[] = [];
  const handler = ({ body, attempt }: Message): void => {
    handled.push(`${body}`);
    if (`${body}` === "a2" && attempt === 1) throw new Error("failed");
  };
  const failed = await invoke(lambdaHandler({ ...options, handler }));
  await drained();
  assert.deepEqual(failed[0], ["a2", "a3"]);
  assert.deepEqual(handled.filter((body) => body[0] === "a"), ["a1", "a2", "a2", "a3"]);
  assert.deepEqual([handled.length, requests.extend, requests.ack, requests.release], [6, [], [], []]);
});

test("a failure holds back nothing without ordering or without a key", async () => {
  const records = [{ MessageGroupId: "k" }, { MessageGroupId: "k" }, { SequenceNumber: "1" }, { SequenceNumber: "2" }];
  let runs = 0;
  const handler = lambdaHandler({ on_failure: () => {}, handler: () => assert.ok(runs++ % 2) });
  const { batchItemFailures } = await handler(eventOf(...records.map((attributes) => ({ attributes }))));
  assert.deepEqual(batchItemFailures, [{ itemIdentifier: "m0" }, { itemIdentifier: "m2" }]);
});

test("the delays and dead letters of a batch apply without an address", async (t) => {
  for (const subscription of ["s", "sqs"]) {
    const { client, topic, producer, invoke, options, status, warnings } = await setUpTrigger(t, {}, subscription);
    const dead = await setUpTrigger(t);
    await client.updateSubscription(topic, subscription, { dead_letter_topic: dead.topic, max_deliveries: 5 });
    const errors: Record<string, Error> = { retry: new Retry(600), postpone: new Postpone(600), dead: new DeadLetter("hopeless") };
    for (const body of [...Object.keys(errors), "good"]) producer.send(body);
    const handler = ({ body }: Message): void => {
      if (errors[`${body}`]) throw errors[`${body}`];
    };
    const failed = await invoke(withEndpoint(undefined, () => lambdaHandler({ ...options, client: undefined, handler })));
    await until(async () => failed.length > 0 && (await status()).in_flight === 0 && (await dead.bodies()).length > 0);
    assert.deepEqual([failed, warnings], [[["retry", "postpone", "dead"]], []]);
    const { ready, delayed } = await status();
    assert.deepEqual([ready, delayed, await dead.bodies()], [0, 2, ["dead"]]);
  }
});

test("a response has the reason of each failure, and a trace only for a dead letter", async () => {
  const errors = [new Error("early"), new Error("last"), new DeadLetter("hopeless"), new Retry(5), new Postpone(7)];
  const handler = lambdaHandler({ client: new Client(endpoint), on_failure: () => {}, handler: () => Promise.reject(errors.shift()) });
  const { spillwayReleases = [] } = await handler(eventOf({}, { attributes: { SpillwayLastAttempt: "true" } }, {}, {}, {}));
  assert.deepEqual(spillwayReleases.map(({ stackTrace, ...fields }) => [fields, stackTrace?.split("\n")[0]]), [
    [{ itemIdentifier: "m0", reason: "Error: early" }, undefined],
    [{ itemIdentifier: "m1", reason: "Error: last" }, "Error: last"],
    [{ itemIdentifier: "m2", deadLetter: true, reason: "hopeless" }, "Error: hopeless"],
    [{ itemIdentifier: "m3", delay: 5, reason: "retry after 5 s" }, undefined],
    [{ itemIdentifier: "m4", delay: 7, countDelivery: false, reason: "postponed by the handler" }, undefined],
  ]);
});

test("a response that would exceed Lambda's limit loses traces, but no outcome", async (t) => {
  const { env } = process;
  process.env = {}; // each failure searches the environment for secrets
  t.after(() => (process.env = env));
  const handler = lambdaHandler({ client: new Client(endpoint), on_failure: () => {}, handler: throwing(new DeadLetter("x".repeat(5000))) });
  const response = await handler(eventOf(...Array.from({ length: 1600 }, () => ({}))));
  assert.ok(JSON.stringify(response).length <= 6 << 20);
  assert.equal(response.spillwayReleases?.filter(({ deadLetter, reason }) => deadLetter && reason).length, 1600);
});

test("without an address, a batch downloads large bodies", async (t) => {
  const { producer, invoke, options, warnings, drained } = await setUpTrigger(t);
  const body = randomBytes(5 << 20);
  producer.send(body);
  const intact: boolean[] = [];
  await invoke(withEndpoint(undefined, () => lambdaHandler({ ...options, client: undefined, handler: (message) => intact.push(message.body.equals(body)) })));
  await drained();
  assert.deepEqual([intact, warnings], [[true], []]);
});

test("at the deadline, a batch reports what is left, which has had no attempt", async () => {
  const warnings: any[] = [];
  const timers = holdTimers(800);
  const outlive = (message: Message): Promise<void> => (timers()[0].fire(), untilCancelled(message));
  const handlers = [() => {}, throwing(new Retry(5)), outlive, mustNotRun];
  const options = { client: new Client(endpoint), warn: (error: unknown) => warnings.push(error), on_failure: () => {} };
  const { batchItemFailures, spillwayReleases } = await lambdaHandler({ ...options, handler: (m) => handlers.shift()!(m) })(eventOf({}, {}, {}, {}), remaining(900));
  assert.deepEqual(batchItemFailures.map((item) => item.itemIdentifier), ["m1", "m2", "m3"]);
  assert.deepEqual(spillwayReleases?.map(({ countDelivery }) => countDelivery), [undefined, undefined, false]);
  assert.deepEqual([handlers.length, warnings.map(({ code }) => code)], [1, ["handler_timeout"]]);
});

test("a hand-off, an extension, a timeout and a generator fail the message of a batch", async () => {
  const cases: [(message: Message) => unknown, RegExp][] = [
    [handOff, /handOff needs .* "async"/],
    [(message) => extendClaim(message, 60), /extendClaim needs .* "async"/],
    [untilCancelled, /exceeded its timeout of 0.05 s/],
    [function* () {}, /returned a generator/],
  ];
  for (const [handler, pattern] of cases) {
    let failure: unknown;
    const response = await lambdaHandler({ handler, timeout: 0.05, warn: () => {}, on_failure: (error) => (failure = error) })(eventOf({}));
    assert.equal(response.batchItemFailures.length, 1);
    assert.match(`${failure}`, pattern);
  }
});

test("a binary attribute becomes the header that a consumer would see", async () => {
  const messageAttributes = { raw: { binaryValue: "/wA=", dataType: "Binary" }, text: { binaryValue: "aGk=", dataType: "Binary" } };
  let headers: unknown;
  await lambdaHandler({ handler: (message) => (headers = message.headers) })(eventOf({ messageAttributes }));
  assert.deepEqual(headers, { raw: "/wA=", text: "aGk=" });
});

test("a foreign event and invalid options are rejected", async () => {
  const job = { attributes: { SpillwayJobTimeout: "60" } };
  const events = [
    undefined,
    { httpMethod: "GET" },
    { Records: [] },
    { Records: [null] },
    eventOf({}, { attributes: { SpillwaySubscription: undefined } }), // as SQS itself sends it
    eventOf({ eventSourceARN: "arn:aws:sqs:us-east-1:000000000000:.." }),
    eventOf({ attributes: { SentTimestamp: "soon" } }),
    eventOf({ attributes: { SpillwayBodyEncoding: "gzip" } }),
    eventOf({ attributes: { SpillwayBodyEncoding: "reference" } }),
    eventOf({ attributes: { SpillwayJobTimeout: "never" } }),
    eventOf(job, job),
  ];
  const handler = lambdaHandler({ handler: mustNotRun });
  for (const event of events) await assert.rejects(handler(event), /^InvalidArgumentError: .*the event is not from a Spillway trigger/);
  assert.throws(() => lambdaHandler(mustNotRun as never), /handler must be a function in the options/);
  assert.throws(() => lambdaHandler({ handler: mustNotRun, client: endpoint as never }), /client must be a Client/);
  assert.throws(() => lambdaHandler({ handler: mustNotRun, timeout: 0 }), RangeError);
});
