// What the tests share: a new topic for each test, a record of requests, and proxies in front of the server.
import { execFileSync } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import http, { type IncomingMessage, type ServerResponse } from "node:http";
import https from "node:https";
import type { AddressInfo } from "node:net";
import { tmpdir } from "node:os";
import { finished } from "node:stream";
import type { TestContext } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { Client, type ClientOptions, Consumer, type ConsumerOptions, Producer, read, type SubscriptionConfig } from "spillway-mq";

export const { SPILLWAY_ENDPOINT: endpoint = "", SPILLWAY_TOKEN: token } = process.env;

export async function collect<T>(items: AsyncIterable<T>): Promise<T[]> {
  const all = [];
  for await (const item of items) all.push(item);
  return all;
}

export async function until(condition: () => unknown): Promise<void> {
  while (!(await condition())) await sleep(5);
}

/** Lengthens the SDK's timeouts for one test, so that a server on a busy machine is not considered to be away. */
export function lengthenTimeouts(t: TestContext): void {
  const realTimeout = setTimeout;
  t.mock.method(globalThis, "setTimeout", (run: (...args: unknown[]) => void, delay: number, ...args: unknown[]) =>
    realTimeout(run, delay >= 1000 ? 60 * delay : delay, ...args),
  );
}

/** Stops the monotonic clock for one test, and returns a function that advances it. Timers keep running. */
export function freezeClock(t: TestContext): (seconds: number) => void {
  let now = 0;
  performance.now = () => now; // t.mock would record every call
  t.after(() => Reflect.deleteProperty(performance, "now"));
  return (seconds) => void (now += 1000 * seconds);
}

/** Keeps the timers of at least `seconds` from firing by themselves, and returns a function that lists the pending ones. */
export function holdTimers(t: TestContext, seconds: number): () => { seconds: number; fire: () => void }[] {
  const [realSet, realClear] = [setTimeout, clearTimeout];
  const held = new Map<NodeJS.Timeout, { seconds: number; fire: () => void }>();
  t.mock.method(globalThis, "setTimeout", (run: () => void, delay: number, ...args: []) => {
    // The timers of fetch itself keep running.
    if (!(delay >= 1000 * seconds) || new Error().stack?.includes("undici")) return realSet(run, delay, ...args);
    const timer = realSet(run, 600_000).unref();
    const fire = (): void => {
      clearTimeout(timer);
      run();
    };
    held.set(timer, { seconds: Math.round(delay / 10) / 100, fire });
    return timer;
  });
  t.mock.method(globalThis, "clearTimeout", (timer: NodeJS.Timeout) => {
    held.delete(timer);
    realClear(timer);
  });
  return () => [...held.values()];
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
  await client.createSubscription(topic, "s", { visibility_timeout: 600, ...config });
  const producer = new Producer(client, topic);
  /** Flushes the producer and seals the topic, so that consumers finish. */
  const seal = (): Promise<unknown> => producer.flush().then(() => client.call("POST", `/v1/topics/${topic}/seal`));
  const consumer = <T>(options: ConsumerOptions<T>, through = client): Consumer<T> =>
    new Consumer(through, topic, "s", { wait: 0.1, warn: (error) => warnings.push(error), ...options });
  const bodies = async (): Promise<string[]> => (await collect(read(client, topic))).map((message) => `${message.body}`);
  return { client, topic, producer, seal, consumer, bodies, requests, faults, warnings };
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
