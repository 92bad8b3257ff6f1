// A handler as a webhook, behind node:http and the Fetch API.
import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { buffer } from "node:stream/consumers";
import { test } from "node:test";
import { ClaimLostError, Client, type Message, WebhookHandler } from "spillway-mq";
import { proxy, token, until, watchRequests } from "./support.js";
import { ASYNC, eventOf, SECRET, serve, setUpTrigger, signed, untilCancelled } from "./trigger-support.js";

const OTHER_SECRET = `whsec_${Buffer.alloc(24, 2).toString("base64")}`;
const post = (init: RequestInit): Request => new Request("http://127.0.0.1/hook", init);
const ofSize = (size: number): string => JSON.stringify(eventOf({})).padEnd(size);

test("a webhook serves both modes, and retries a failed message before the next of its key", async (t) => {
  for (const trigger of [{ batch_size: 10 }, ASYNC]) {
    const { producer, attach, options, drained, warnings } = await setUpTrigger(t, { ordering: "key", backoff: [0] });
    for (const body of ["1", "2", "3"]) producer.send(body, { key: "k" });
    const handled: string[] = [];
    const handler = ({ body, attempt }: Message): void => {
      if (handled.push(`${body}/${attempt}`) === 2) throw new Error("failed");
    };
    const webhook = new WebhookHandler({ ...options, secret: [OTHER_SECRET, SECRET], handler });
    await attach(webhook.listener, trigger);
    await drained();
    await webhook.stop();
    assert.deepEqual([handled, warnings, webhook.jobs], [["1/1", "2/1", "2/2", "3/1"], [], 0]);
  }
});

test("a job is started before the response and runs after it, until the promise for waitUntil settles", async (t) => {
  const { producer, queueEvents, options, requests, drained } = await setUpTrigger(t);
  producer.send("a");
  const event = await (await queueEvents())();
  let runs = 0;
  const { fetch } = new WebhookHandler({ ...options, secret: SECRET, handler: () => runs++ });
  const context = {
    pending: [] as Promise<unknown>[],
    waitUntil(work: Promise<unknown>): void {
      this.pending.push(work);
    },
  };
  const { status } = await fetch(post(signed(event)), context);
  assert.deepEqual([status, requests.extend.length, runs], [202, 1, 0]);
  await Promise.all(context.pending);
  assert.deepEqual([runs, requests.ack.length], [1, 1]);
  assert.equal((await fetch(post(signed(event)), context)).status, 202);
  await Promise.all(context.pending);
  assert.equal(runs, 1);
  await drained();
});

test("beyond max_jobs an event gets 429 and is not started, and a failed start gets 503", async (t) => {
  const { producer, queueEvents, options, drained } = await setUpTrigger(t);
  producer.send("a");
  producer.send("b");
  const next = await queueEvents();
  const events = [await next(), await next()];
  let [isAway, mayReturn, runs] = [true, false, 0];
  const url = await proxy(t, (_, response, forward) => (isAway ? response.writeHead(503).end() : forward()));
  const client = new Client(url, { token, retry_for: 0 });
  const webhook = new WebhookHandler({ ...options, client, secret: SECRET, max_jobs: 1, handler: () => (runs++, until(() => mayReturn)) });
  const send = async (event: unknown): Promise<number> => (await webhook.fetch(post(signed(event)))).status;
  assert.equal(await send(events[0]), 503);
  isAway = false;
  const statuses = await Promise.all(events.map(send));
  assert.deepEqual([statuses.toSorted(), webhook.jobs], [[202, 429], 1]);
  mayReturn = true;
  await until(() => webhook.jobs === 0);
  assert.equal(await send(events[statuses.indexOf(429)]), 202);
  await webhook.stop();
  assert.equal(runs, 2);
  await drained();
});

test("a stop waits for running jobs, and refuses new events", async (t) => {
  const { producer, queueEvents, options, requests } = await setUpTrigger(t);
  producer.send("a");
  const event = await (await queueEvents())();
  let mayReturn = false;
  const webhook = new WebhookHandler({ ...options, secret: SECRET, drain_timeout: Infinity, handler: () => until(() => mayReturn) });
  await webhook.fetch(post(signed(event)));
  const stopped = webhook.stop().then(() => requests.ack.length);
  for (const refused of [event, eventOf({})]) assert.equal((await webhook.fetch(post(signed(refused)))).status, 429);
  mayReturn = true;
  assert.equal(await stopped, 1);
});

test("a stop excuses its jobs at once, so that a kill costs no attempt", async (t) => {
  const { fetch, open } = watchRequests();
  const { producer, queueEvents, options, requests, expire } = await setUpTrigger(t, { max_deliveries: 1 }, "s", { fetch });
  producer.send("a");
  const next = await queueEvents();
  let mayReturn = false;
  const webhook = new WebhookHandler({ ...options, secret: SECRET, handler: () => until(() => mayReturn) });
  await webhook.fetch(post(signed(await next())));
  const stopped = webhook.stop();
  await until(() => requests.extend.length === 2 && open.length === 0);
  const { receipts, count_delivery } = requests.extend[1];
  assert.equal(count_delivery, false);
  await expire(...receipts);
  assert.equal((await next()).Records[0].attributes.ApproximateReceiveCount, "1");
  mayReturn = true;
  await stopped;
});

test("after drain_timeout, jobs are released without counting the delivery", async (t) => {
  for (const work of [untilCancelled, () => new Promise(() => {})]) {
    const { producer, queueEvents, options, failures } = await setUpTrigger(t, { max_deliveries: 1 });
    producer.send("a");
    const next = await queueEvents();
    let signal: AbortSignal | undefined;
    const webhook = new WebhookHandler({ ...options, secret: SECRET, drain_timeout: 0, handler: (message) => ((signal = message.signal), work(message)) });
    await webhook.fetch(post(signed(await next())));
    await until(() => signal);
    await webhook.stop();
    assert.deepEqual([signal!.aborted, webhook.jobs, failures], [true, 0, []]);
    assert.equal((await next()).Records[0].attributes.ApproximateReceiveCount, "1");
  }
});

test("the job of a crashed process is retried after its timeout", async (t) => {
  const { producer, queueEvents, options, expire, drained } = await setUpTrigger(t);
  producer.send("a");
  const next = await queueEvents();
  const request = signed(await next());
  const program = `import { writeSync } from "node:fs";
    import { Client, WebhookHandler } from "spillway-mq";
    let receipt;
    const recording = async (...request) => {
      const response = await fetch(...request);
      receipt ??= (await response.clone().json()).results[0].receipt;
      return response;
    };
    const client = new Client(undefined, { fetch: recording });
    const webhook = new WebhookHandler({ client, secret: "${SECRET}", handler: () => (writeSync(1, receipt), process.exit(7)) });
    await webhook.fetch(new Request("http://127.0.0.1/hook", ${JSON.stringify(request)}));`;
  const child = spawn(process.execPath, ["--input-type=module", "--eval", program], { stdio: ["ignore", "pipe", "inherit"] });
  const [[code], receipt] = await Promise.all([once(child, "exit"), buffer(child.stdout)]);
  assert.equal(code, 7);
  const attempts: number[] = [];
  const webhook = new WebhookHandler({ ...options, secret: SECRET, handler: ({ attempt }) => attempts.push(attempt) });
  await webhook.fetch(post(request));
  await expire(String(receipt)); // this stands in for the rest of the job's timeout
  await webhook.fetch(post(signed(await next())));
  await webhook.stop();
  assert.deepEqual(attempts, [2]);
  await drained();
});

test("the handler of a batch is cancelled when the trigger stops waiting", async (t) => {
  const failures: unknown[] = [];
  const caller = new AbortController();
  const handler = (message: Message): Promise<void> => (caller.abort(), untilCancelled(message));
  const webhook = new WebhookHandler({ secret: SECRET, handler, warn: () => {}, on_failure: (error) => failures.push(error) });
  await assert.rejects(fetch(await serve(t, webhook.listener), { ...signed(eventOf({}, {})), signal: caller.signal }));
  await until(() => failures.length > 0);
  await webhook.stop();
  assert.deepEqual(failures.map((error) => error instanceof ClaimLostError), [true]);
});

test("only a signed, recent event of limited size reaches the handler", async (t) => {
  const event = eventOf({ body: "é" });
  const good = signed(event);
  const signature = good.headers["webhook-signature"];
  const withHeader = (name: string, value: string): RequestInit => ({ ...good, headers: { ...good.headers, [name]: value } });
  const cases: [string, RequestInit, number][] = [
    ["signed", good, 200],
    ["four minutes old", signed(event, { age: 240 }), 200],
    ["one of several signatures", withHeader("webhook-signature", `v1,AAAA v2,BBBB ${signature}`), 200],
    ["the largest event", signed(ofSize(6 << 20)), 200],
    ["unsigned", { method: "POST", body: good.body }, 401],
    ["another secret", signed(event, { secret: OTHER_SECRET }), 401],
    ["another body", { ...good, body: `${good.body} ` }, 401],
    ["another ID", withHeader("webhook-id", "msg_2"), 401],
    ["a truncated signature", withHeader("webhook-signature", signature.slice(0, -4)), 401],
    ["a lengthened signature", withHeader("webhook-signature", `${signature}A`), 401],
    ["six minutes old", signed(event, { age: 360 }), 401],
    ["from the future", signed(event, { age: -360 }), 401],
    ["not JSON", signed("{"), 400],
    ["not an event", signed({ type: "ping" }), 400],
    ["not POST", { method: "GET" }, 405],
  ];
  let runs = 0;
  const webhook = new WebhookHandler({ secret: SECRET, handler: () => runs++ });
  const url = await serve(t, webhook.listener);
  for (const [name, init, status] of cases) {
    runs = 0;
    const statuses = [(await fetch(url, init)).status, (await webhook.fetch(post(init))).status];
    assert.deepEqual([statuses, runs], [[status, status], status === 200 ? 2 : 0], name);
  }
  // A stream has no Content-Length.
  const large = signed(ofSize((6 << 20) + 1));
  const streamed = (): RequestInit => ({ ...large, body: new Blob([large.body]).stream(), duplex: "half" });
  assert.deepEqual([(await fetch(url, streamed())).status, (await webhook.fetch(post(streamed()))).status], [413, 413]);
});

test("a body that a parser has consumed gets a clear error, and the bytes of a raw parser are accepted", async (t) => {
  const warnings: unknown[] = [];
  const webhook = new WebhookHandler({ secret: SECRET, handler: () => {}, warn: (error) => warnings.push(error) });
  const behind = (parse: (bytes: Buffer) => unknown): Promise<string> =>
    serve(t, async (request, response) => webhook.listener(Object.assign(request, { body: parse(await buffer(request)) }), response));
  assert.equal((await fetch(await behind((bytes) => bytes), signed(eventOf({})))).status, 200);
  const used = post(signed(eventOf({})));
  await used.json();
  for (const response of [await fetch(await behind((bytes) => JSON.parse(`${bytes}`)), signed(eventOf({}))), await webhook.fetch(used)]) {
    assert.equal(response.status, 500);
    assert.match(await response.text(), /mount the webhook before any body parser/);
  }
  assert.match(warnings.join("\n"), /^SpillwayError: body_consumed: .*$/);
});

test("a webhook needs a valid secret, which its error does not show", () => {
  for (const secret of [undefined, [], "", "whsec_c2hvcnQ=", "a password that is long enough, but not base64", [SECRET, undefined]]) {
    assert.throws(() => new WebhookHandler({ secret: secret as never, handler: () => {} }), /^TypeError: secret must be (whsec_ and 24|the trigger's)[^=]*$/);
  }
  assert.throws(() => new WebhookHandler({ secret: SECRET, handler: () => {}, max_jobs: 0 }), /max_jobs must be at least 1/);
});
