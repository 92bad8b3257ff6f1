// What the tests share: a new topic and clock for each test, a record of requests, and proxies in front of the server.
import { execFileSync } from "node:child_process";
import { EventEmitter, once } from "node:events";
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import http, { type IncomingMessage, type ServerResponse } from "node:http";
import https from "node:https";
import type { AddressInfo } from "node:net";
import { tmpdir } from "node:os";
import { finished } from "node:stream";
import { beforeEach, type TestContext } from "node:test";
// oxlint-disable-next-line no-restricted-imports -- it paces the checks of a condition, and ends a hang
import { setTimeout as sleep } from "node:timers/promises";
import threads from "node:worker_threads";
import { Client, type ClientOptions, Consumer, type ConsumerOptions, Producer, read, type SubscriptionConfig } from "spillway-mq";
import { advance, heldTimer, resetClock } from "./clock.js";

export const { SPILLWAY_ENDPOINT: endpoint = "", SPILLWAY_TOKEN: token } = process.env;

/** The visibility timeout of the tests' subscriptions, in seconds. It exceeds HANG_LIMIT, so no claim expires by accident. */
export const VISIBILITY = 600;
/** The seconds after which a test counts as hung. Tests have no other time limit. */
const HANG_LIMIT = 300;

// The thread that keeps claims has a real clock, and starting it costs more than most tests. blocking.test.ts runs the real one.
Object.assign(threads, {
  Worker: class extends EventEmitter {
    postMessage(): void {}
    unref(): void {}
    terminate(): void {}
  },
});

let watchdog = new AbortController();

beforeEach(({ name }) => {
  resetClock();
  watchdog.abort();
  watchdog = new AbortController();
  // The runner's own timeout would leave the test's consumers running, and with them the process.
  const exit = (): void => {
    console.error(`the test "${name}" has not ended after ${HANG_LIMIT} s`);
    process.exit(1);
  };
  sleep(1000 * HANG_LIMIT, undefined, { signal: watchdog.signal, ref: false }).then(exit, () => {});
});

export async function collect<T>(items: AsyncIterable<T>): Promise<T[]> {
  const all = [];
  for await (const item of items) all.push(item);
  return all;
}

/** Waits for a condition. An asynchronous one costs a request, so it is checked less and less often. */
export async function until(condition: () => unknown): Promise<void> {
  for (let pause = 5; ; ) {
    const result = condition();
    if (await result) return;
    await sleep(pause);
    if (result instanceof Promise) pause = Math.min(1.5 * pause, 50);
  }
}

/** Waits until the SDK has started a held timer of exactly `seconds`, and fires it. */
export async function fireTimer(seconds: number): Promise<void> {
  await until(() => heldTimer(seconds));
  heldTimer(seconds)!.fire();
}

/** Makes the time of day wrong for one test, and returns a function that changes the error. */
export function skewDate(t: TestContext, seconds: number): (seconds: number) => void {
  t.mock.method(Date, "now", () => new Date().getTime() + 1000 * seconds);
  return (changed) => void (seconds = changed);
}

/**
 * Returns a `fetch` for a client. `receipts` has those of the claims and starts that it has seen, and `open` the URLs of the
 * requests without a response. A response waits for `beforeReturn`.
 */
export function watchRequests(beforeReturn?: () => unknown) {
  const receipts: string[] = [];
  const open: string[] = [];
  const watching = async (url: string, init: RequestInit): Promise<Response> => {
    open.push(url);
    try {
      const response = await fetch(url, init);
      if (/\/(claims|extend)$/.test(url)) {
        const { messages, results = [] } = (await response.clone().json()) as Record<string, { receipt?: string }[] | undefined>;
        receipts.push(...(messages ?? results).flatMap(({ receipt }) => receipt ?? []));
      }
      await beforeReturn?.();
      return response;
    } finally {
      open.splice(open.indexOf(url), 1);
    }
  };
  return { fetch: watching, receipts, open };
}

/**
 * Lets a handler outlast its claim, as if its process were suspended. `suspend` returns once the server has delivered the message again to
 * the poll of a consumer with this `fetch`. The consumer reads that response only in a later turn of the event loop.
 */
export function suspension() {
  const resumed = Promise.withResolvers<void>();
  const { fetch, receipts } = watchRequests(() => receipts.length > 1 && resumed.promise);
  const suspend = async (expire: (...receipts: string[]) => Promise<unknown>): Promise<void> => {
    await expire(receipts[0]);
    await until(() => receipts.length > 1);
    advance(VISIBILITY + 1);
    setImmediate(resumed.resolve);
  };
  return { fetch, suspend };
}

/** Creates a topic with the subscription "s". `requests` has the bodies that `client` sends, by the last element of the path. */
export async function setUp(config: SubscriptionConfig = {}, clientOptions: ClientOptions = {}) {
  const requests: Record<string, Record<string, any>[]> = { messages: [], claims: [], ack: [], release: [], extend: [] };
  const faults: Record<string, string[]> = {};
  const sign = (_method: string, url: string, body = "{}"): Record<string, string> => {
    const action = url.slice(url.lastIndexOf("/") + 1);
    (requests[action] ??= []).push(JSON.parse(body));
    return { "X-Fault": faults[action]?.shift() ?? "" };
  };
  const [client, topic, warnings] = [new Client(endpoint, { token, sign, ...clientOptions }), crypto.randomUUID(), [] as any[]];
  await client.createTopic(topic);
  await client.createSubscription(topic, "s", { visibility_timeout: VISIBILITY, ...config });
  const producer = new Producer(client, topic);
  /** Flushes the producer and seals the topic, so that consumers finish. */
  const seal = (): Promise<unknown> => producer.flush().then(() => client.call("POST", `/v1/topics/${topic}/seal`));
  const consumer = <T>(options: ConsumerOptions<T>, through = client): Consumer<T> =>
    new Consumer(through, topic, "s", { wait: 0.1, warn: (error) => warnings.push(error), ...options });
  const bodies = async (): Promise<string[]> => (await collect(read(client, topic))).map((message) => `${message.body}`);
  /** Makes claims expire on the server in a second, the least that it allows. `requests` does not list this. */
  const expire = (...receipts: string[]): Promise<unknown> =>
    new Client(endpoint, { token }).call("POST", `/v1/topics/${topic}/subscriptions/s/extend`, { receipts, visibility_timeout: 1 });
  return { client, topic, producer, seal, consumer, bodies, expire, requests, faults, warnings };
}

type Forward = (edit?: (upstream: IncomingMessage) => unknown) => void;
export type Intercept = (request: IncomingMessage, response: ServerResponse, forward: Forward) => unknown;

/** Serves a proxy until the test ends, and returns its URL. `edit` may change the server's response before it is passed on. */
export async function proxy(t: TestContext, intercept: Intercept, tls?: https.ServerOptions): Promise<string> {
  const listener = (request: IncomingMessage, response: ServerResponse): unknown =>
    intercept(request, response, (edit) => {
      const outgoing = http.request(endpoint + request.url, { method: request.method, headers: request.headers }, async (upstream) => {
        // A response that nobody reads would keep its connection open, and with it the test's process.
        finished(response, () => upstream.unpipe().resume());
        await edit?.(upstream);
        if (!response.headersSent) upstream.pipe(response.writeHead(upstream.statusCode!, upstream.headers));
      });
      request.pipe(outgoing).on("error", () => response.destroy());
      request.on("error", () => outgoing.destroy());
    });
  const server = tls ? https.createServer(tls, listener) : http.createServer(listener);
  server.keepAliveTimeout = 0; // closing an idle connection could fail a request that the client has just sent on it
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => server.close().closeAllConnections());
  return `${tls ? "https" : "http"}://127.0.0.1:${(server.address() as AddressInfo).port}`;
}

/** Creates a self-signed certificate for 127.0.0.1. `file` is the path of `cert`. */
export function certificate(t: TestContext, name: string): { key: Buffer; cert: string; file: string } {
  const cwd = mkdtempSync(`${tmpdir()}/spillway-`);
  t.after(() => rmSync(cwd, { recursive: true }));
  const args = `req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout key -out cert -subj /CN=${name} -addext`;
  execFileSync("openssl", [...args.split(" "), "subjectAltName=IP:127.0.0.1"], { cwd, stdio: "pipe" });
  return { key: readFileSync(`${cwd}/key`), cert: readFileSync(`${cwd}/cert`, "utf8"), file: `${cwd}/cert` };
}
