// A handler that blocks the event loop keeps its claim. The worker is a process of its own, which blocks until its input is closed.
// It runs on the clock of blocking-support.ts.
import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import type { IncomingMessage } from "node:http";
import https from "node:https";
import type { AddressInfo } from "node:net";
import { createInterface } from "node:readline";
import type { Readable } from "node:stream";
import { buffer } from "node:stream/consumers";
import { test, type TestContext } from "node:test";
import { type Message, sigV4 } from "spillway-mq";
import { certificate, endpoint, setUp, token, until, VISIBILITY } from "./support.js";
import { serve } from "./trigger-support.js";

type Extension = { request: IncomingMessage; body: string; receipts: string[]; visibility_timeout: number; count_delivery?: boolean };

/**
 * Sends the jobs `bodies`, and serves a gateway that records the thread's successful requests. It adds the token, and drops any
 * prefix of a path. `start` runs a worker for the jobs, whose job "block" blocks. Its arguments are JavaScript.
 * `blockedFor` waits until the block has lasted for some seconds of the worker's clock.
 */
async function setUpBlocking(t: TestContext, bodies: string[], tls?: https.ServerOptions) {
  const fixture = await setUp();
  for (const body of bodies) await fixture.producer.send(body);
  await fixture.seal();
  const extensions: Extension[] = [];
  const unblocked = Promise.withResolvers<void>();
  const listener: Parameters<typeof serve>[1] = async (request, response) => {
    const body = `${await buffer(request)}`;
    const isFromThread = !request.headers["accept-encoding"];
    if (isFromThread && request.url!.startsWith("/away")) return void response.writeHead(503).end();
    if (request.url!.endsWith("/ack") || body.includes('"ack"')) await unblocked.promise; // a finished job stays unacknowledged
    const path = request.url!.replace(/^.*?(?=\/v1\/|\/healthz)/, "");
    // One claim gets all jobs, as if the worker had measured fast handlers.
    const forwarded = path.endsWith("/claims") ? JSON.stringify({ ...JSON.parse(body), max_messages: 10 }) : body || undefined;
    const headers = { authorization: `Bearer ${token}`, "content-type": `${request.headers["content-type"]}` };
    const upstream = await fetch(endpoint + path, { method: request.method, headers, body: forwarded });
    const text = await upstream.text();
    if (isFromThread && upstream.ok && !text.includes('"error"')) extensions.push({ request, body, ...JSON.parse(body) });
    response.writeHead(upstream.status).end(text);
  };
  const secure = tls && https.createServer(tls, listener).listen(0, "127.0.0.1");
  if (secure) await once(secure, "listening");
  t.after(() => secure?.close().closeAllConnections());
  const url = secure ? `https://127.0.0.1:${(secure.address() as AddressInfo).port}` : await serve(t, listener);

  let blockedSeconds = 0;
  const blockedFor = (seconds: number): Promise<void> => until(() => blockedSeconds >= seconds);
  const start = (client: string, options = "{}", env = {}) => {
    const program = `import { writeSync } from "node:fs";
      import { block } from "${import.meta.resolve("./blocking-support.js")}";
      import { Client, Consumer, sigV4 } from "spillway-mq";
      const handler = (message) => {
        const { signal } = message;
        if (message.text() === "block") block();
        writeSync(1, [message.text(), message.attempt, signal.aborted].join(" ") + "\\n");
        if (signal.aborted) process.exit(); // the server would keep the lost claim for minutes
      };
      await new Consumer(new Client(${client}), "${fixture.topic}", "s", { handler, wait: 0.1, ...${options} }).run();`;
    const worker = spawn(process.execPath, ["--input-type=module", "--eval", program], { env: { ...process.env, ...env }, stdio: Array(4).fill("pipe") });
    createInterface(worker.stdio[3] as Readable).on("line", (line) => (blockedSeconds = Number(line)));
    t.after(() => worker.kill("SIGKILL"));
    const [output, log, exited] = [buffer(worker.stdout!), buffer(worker.stderr!), once(worker, "exit")];
    /** Ends the block, and returns what the worker has printed by the time it exits by itself. */
    return async () => {
      worker.stdin!.end();
      unblocked.resolve();
      assert.deepEqual(await exited, [0, null], `${await log}`);
      return { handled: `${await output}`.trim().split("\n"), log: `${await log}` };
    };
  };
  /** Ends the claims of an extension, as the rest of their time would, and claims their messages again. */
  const reclaim = async ({ receipts }: Extension) => {
    await fixture.expire(...receipts);
    const path = `/v1/topics/${fixture.topic}/subscriptions/s/claims`;
    return (await fixture.client.call<{ messages: (Message & { receipt: string })[] }>("POST", path, { wait: 20 })).messages;
  };
  return { ...fixture, url, extensions, start, blockedFor, reclaim };
}

test("a blocking job and a finished one keep their claims, and a waiting one loses its claim but no attempt", async (t) => {
  const { client, topic, url, extensions, start, blockedFor, reclaim } = await setUpBlocking(t, ["finished", "block", "waiting"]);
  const finish = start(`"${url}", { token: "secret", consumer_name: "blocked" }`);
  await blockedFor(1.5 * VISIBILITY);
  const { excused = [], kept = [] } = Object.groupBy(extensions, ({ count_delivery }) => (count_delivery === false ? "excused" : "kept"));
  // The thread extends four times in a visibility timeout.
  assert.deepEqual(kept.slice(0, 5).map(({ receipts, visibility_timeout }) => [receipts.length, visibility_timeout]), Array.from({ length: 5 }, () => [2, VISIBILITY]));
  assert.deepEqual(excused.map(({ visibility_timeout }) => visibility_timeout), [0.75 * VISIBILITY]);
  const messages = await reclaim(excused[0]);
  assert.deepEqual(messages.map(({ body, attempt }) => [body, attempt]), [["waiting", 1]]);
  await client.call("POST", `/v1/topics/${topic}/subscriptions/s/ack`, { receipts: [messages[0].receipt] });
  const { authorization, "spillway-consumer": name } = extensions[0].request.headers;
  assert.deepEqual([authorization, name], ["Bearer secret", "blocked"]);
  assert.deepEqual((await finish()).handled, ["finished 1 false", "block 1 false"]);
});

test("a blocking job loses its claim after its timeout", async (t) => {
  const { url, extensions, start, blockedFor, reclaim } = await setUpBlocking(t, ["block"]);
  start(`"${url}"`, `{ timeout: ${0.6 * VISIBILITY} }`);
  await blockedFor(2 * VISIBILITY);
  assert.equal(extensions.length, 2); // after a quarter and after half of the visibility timeout
  assert.deepEqual((await reclaim(extensions[1])).map(({ attempt }) => attempt), [2]);
});

test("the thread signs as the client does, and trusts its certificate authority", async (t) => {
  const { key, cert, file } = certificate(t, "private");
  const { url, extensions, start } = await setUpBlocking(t, ["block"], { key, cert });
  const credentials = { accessKeyId: "key", secretAccessKey: "secret", sessionToken: "session" };
  const iam = `sigV4({ region: "eu-west-1", credentials: () => (${JSON.stringify(credentials)}) })`;
  const finish = start(`"${url}/my%20stage(1)", { iam: ${iam}, ca_file: ${JSON.stringify(file)} }`);
  await until(() => extensions.length > 0);
  const { request, body } = extensions[0];
  const signedAt = new Date(`${request.headers["x-amz-date"]}`.replace(/(....)(..)(..T..)(..)/, "$1-$2-$3:$4:"));
  const expected = await sigV4({ region: "eu-west-1", credentials: () => credentials })("POST", url + request.url, {}, body, signedAt);
  assert.deepEqual([request.headers.authorization, request.headers["x-amz-security-token"]], [expected.authorization, "session"]);
  assert.deepEqual((await finish()).handled, ["block 1 false"]);
});

test("the thread repeats the last headers of sign, and moves to the next address", async (t) => {
  const { url, extensions, start } = await setUpBlocking(t, ["block"]);
  const finish = start(`["${url}/away", "${url}"], { sign: async () => ({ "x-key": "signed" }) }`);
  await until(() => extensions.length > 0);
  assert.equal(extensions[0].request.headers["x-key"], "signed");
  assert.deepEqual((await finish()).handled, ["block 1 false"]);
});

test("the thread uses the proxy of the environment", async (t) => {
  const { url, extensions, start } = await setUpBlocking(t, ["block"]);
  const finish = start(`"${url}"`, "{}", { NODE_USE_ENV_PROXY: "1", http_proxy: url, HTTP_PROXY: url, no_proxy: "", NO_PROXY: "" });
  await until(() => extensions.length > 0);
  assert.ok(extensions[0].request.url!.startsWith(url));
  assert.deepEqual((await finish()).handled, ["block 1 false"]);
});

test("where threads are forbidden, a consumer says so and works", async (t) => {
  const { url, start } = await setUpBlocking(t, ["a"]);
  const { handled, log } = await start(`"${url}"`, "{}", { NODE_OPTIONS: "--permission --allow-net --allow-fs-read=*" })();
  assert.deepEqual([handled, /claims_not_kept/.test(log)], [["a 1 false"], true]);
});
