// Typed calls, error classes, certificate authorities and several endpoints.
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { createRequire } from "node:module";
import { text } from "node:stream/consumers";
import { test } from "node:test";
import tls from "node:tls";
import { inspect, promisify } from "node:util";
import { AuthError, CertificateError, Client, ConflictError, DeadLetter, InvalidArgumentError, NotFoundError } from "spillway-mq";
import { type Consumer, Producer, read, SpillwayError, ThrottledError, UnavailableError, WrongDeploymentError } from "spillway-mq";
import { lambdaHandler, PriorityConsumer, sigV4 } from "spillway-mq";
import { certificate, collect, endpoint, type Intercept, proxy, setUp, token, until } from "./support.js";

const names = async (items: AsyncIterable<{ name: string }>): Promise<string[]> => (await collect(items)).map(({ name }) => name);

test("topics, subscriptions and schedules", async (t) => {
  const { client, topic } = await setUp();
  assert.equal((await client.createTopic(`${topic}.2`, { max_delay: 60 })).config.max_delay, 60);
  await client.updateTopic(topic, { default_ttl: 90 });
  assert.equal((await client.getTopic(topic)).config.default_ttl, 90);
  const paging = await proxy(t, (request, _response, forward) => ((request.url += "&limit=1"), forward()));
  assert.deepEqual(await names(new Client(paging, { token }).listTopics({ prefix: topic })), [topic, `${topic}.2`]);

  await client.updateSubscription(topic, "s", { backoff: [3] });
  assert.deepEqual((await client.getSubscription(topic, "s")).config.backoff, [3]);
  assert.deepEqual(await names(client.listSubscriptions(topic)), ["s"]);
  await until(async () => (await collect(client.overview({ topic }))).some((row) => row.subscription === "s"));
  await client.setSchedule(topic, "daily", { cron: "0 9 * * *", message: { body: "report" } });
  assert.equal((await client.getSchedule(topic, "daily")).message.body, "report");
  assert.deepEqual(await names(client.listSchedules(topic)), ["daily"]);

  await client.deleteSchedule(topic, "daily");
  await client.deleteSubscription(topic, "s");
  assert.deepEqual([await names(client.listSchedules(topic)), await names(client.listSubscriptions(topic))], [[], []]);
  await client.deleteTopic(topic);
  await assert.rejects(client.getTopic(topic), NotFoundError);
});

test("a trigger forwards to another topic", async () => {
  const { topic: destination } = await setUp();
  const { client, topic, producer } = await setUp({ ordering: "key" });
  await client.setTrigger(topic, "s", { forward: { topic: destination } });
  await producer.send("a");
  await until(async () => (await client.getSubscription(destination, "s")).status.ready === 1);
  assert.deepEqual((await client.getTrigger(topic, "s")).forward, { topic: destination });
  assert.equal((await collect(client.listTriggers(topic))).length, 1);
  await client.deleteTrigger(topic, "s");
  await assert.rejects(client.getTrigger(topic, "s"), NotFoundError);
});

test("a redrive returns dead letters", async () => {
  const { topic: dead } = await setUp();
  const { client, topic, producer, consumer } = await setUp({ max_deliveries: 3, dead_letter_topic: dead });
  await producer.send("a");
  const failing: Consumer = consumer({ handler: () => (failing.stop(), Promise.reject(new DeadLetter())) });
  await failing.run();
  const { id } = await client.startRedrive(dead);
  await until(async () => (await client.getRedrive(dead, id)).state === "done");
  assert.equal((await client.getSubscription(topic, "s")).status.ready, 1);
  assert.deepEqual([(await client.cancelRedrive(dead, id)).moved, (await collect(client.listRedrives(dead)))[0].id], [1, id]);
});

test("a message has a status", async () => {
  const { client, topic, producer } = await setUp();
  const { id = "" } = await producer.send("a");
  assert.deepEqual(await client.getMessageStatus(topic, "s", id), { id, state: "ready" });
});

test("errors have classes", async () => {
  const { client, topic, producer, faults } = await setUp({}, { retry_for: 0 });
  faults[topic] = ["throttle", "gateway", "lose"];
  for (const kind of [ThrottledError, UnavailableError]) await assert.rejects(client.getTopic(topic), kind);
  await assert.rejects(client.updateTopic(topic, {}), UnavailableError);
  await assert.rejects(client.createTopic(topic, { max_delay: 1 }), ConflictError);
  await assert.rejects(producer.send("a", { ttl: -1 }), InvalidArgumentError);
  await assert.rejects(new Client(endpoint).getTopic(topic), (error) => error instanceof AuthError && error instanceof SpillwayError);
  await assert.rejects(new Client(endpoint).getTopic(topic), { code: "unauthorized", message: /no credentials: set the option `token`$/ });
  await assert.rejects(new Client(endpoint, { token: "wrong" }).getTopic(topic), { code: "unauthorized", message: /token is required$/ });
  assert.ok(!inspect(client, { depth: 9 }).includes(token!));
});

test("errors name their class, the missing resource and the unavailable address", async (t) => {
  const { client, topic } = await setUp();
  const missing: SpillwayError = await client.getSubscription(topic, "absent").catch((error) => error);
  assert.match(String(missing), new RegExp(`^NotFoundError: subscription_not_found: .*/topics/${topic}/subscriptions/absent`));
  assert.equal(missing.name, "SpillwayError");
  for (const outage of [disconnect, (_, response) => response.writeHead(502).end()] satisfies Intercept[]) {
    const url = await proxy(t, outage);
    for (const urls of [url, [url, url]]) {
      await assert.rejects(new Client(urls, { retry_for: 0 }).getTopic(topic), ({ message }: Error) => message.includes(url));
    }
  }
});

test("a missing or relative name never addresses another resource", async () => {
  const { client, topic, requests } = await setUp();
  const before = structuredClone(requests);
  for (const name of [undefined, null, "", ".", "..", 7] as never[]) {
    await assert.rejects(client.deleteSubscription(topic, name), /TypeError: subscription must be/);
    await assert.rejects(client.createSubscription(topic, name), /TypeError: subscription must be/);
    await assert.rejects(client.deleteSchedule(topic, name), /TypeError: schedule must be/);
    await assert.rejects(client.cancelRedrive(topic, name), /TypeError: id must be/);
    await assert.rejects(client.createTopic(name), /TypeError: topic must be/);
    assert.throws(() => new Producer(client, name), /TypeError: topic must be/);
  }
  assert.deepEqual(requests, before);
});

test("constructors say which argument is wrong", () => {
  for (const value of [new URL(endpoint), { endpoint }, [7]]) assert.throws(() => new Client(value as never), /endpoint must be a string/);
  assert.throws(() => new Producer(endpoint as never, "t"), /client must be a Client/);
});

test("an unknown option is refused", async () => {
  const { client, topic, consumer } = await setUp();
  const handler = assert.ifError;
  const unknown = { absent: undefined, maxMessages: 1 };
  const calls: Record<string, () => unknown> = {
    Client: () => new Client(endpoint, unknown as object),
    Consumer: () => consumer({ handler, timeout: 1, download: true, ...unknown }),
    "a source of PriorityConsumer": () => new PriorityConsumer(client, [{ topic, subscription: "s", ...unknown }], { handler }),
    Producer: () => new Producer(client, topic, unknown as object),
    lambdaHandler: () => lambdaHandler({ handler, client, ...unknown }),
    read: () => collect(read(client, topic, unknown as object)),
    upload: () => client.upload(topic, "body", unknown as object),
    getMessage: () => client.getMessage(topic, "0-0", unknown as object),
    listTopics: () => client.listTopics(unknown as object),
    overview: () => client.overview(unknown as object),
    sigV4: () => sigV4(unknown as object),
  };
  for (const [name, call] of Object.entries(calls)) {
    await assert.rejects(async () => call(), { name: "TypeError", message: new RegExp(`^${name} has no option maxMessages; it takes `) });
  }
});

test("the compiler rejects a misspelled setting, and accepts untyped settings", async () => {
  const { client, topic } = await setUp();
  // @ts-expect-error The setting is max_deliveries.
  await assert.rejects(client.createSubscription(topic, "t", { ordering: "key", maxDeliveries: 3 }), InvalidArgumentError);
  // @ts-expect-error The setting is max_delay.
  await assert.rejects(client.createTopic(topic, { maxDelay: 3 }), InvalidArgumentError);
  const widened = { ordering: "key" };
  await client.createSubscription(topic, "t", widened);
  await client.createSubscription(topic, "t", widened as Record<string, unknown>);
  await client.createTopic(topic, {} as Record<string, unknown>);
});

test("require and import return the same classes", async () => {
  const required = createRequire(import.meta.url)("spillway-mq");
  const imported: Record<string, unknown> = await import("spillway-mq");
  assert.equal(required.DeadLetter, DeadLetter);
  for (const name of Object.keys(required)) assert.equal(imported[name], required[name]);
});

test("a private certificate authority is trusted only if it is given", async (t) => {
  const { topic, consumer } = await setUp();
  const { key, cert, file } = certificate(t, "private");
  const url = await proxy(t, (request, response, forward) => {
    request.headers["x-fault"] = request.url?.endsWith("/claims") ? "by-reference" : "";
    if (request.method !== "POST") return forward();
    // The server does not know of the TLS proxy, so its presigned URLs have the wrong scheme.
    forward(async (upstream) => response.end((await text(upstream)).replace("http://", "https://")));
  }, { key, cert });
  await assert.rejects(new Client(url, { token }).getTopic(topic), (error) => error instanceof CertificateError && !error.retryable);
  const client = new Client(url, { token, ca_file: file });
  await new Producer(client, topic).send(Buffer.alloc(2 << 20));
  const sizes: number[] = [];
  const worker: Consumer = consumer({ handler: ({ body }) => (sizes.push(body.length), worker.stop()) }, client);
  await worker.run();
  assert.deepEqual(sizes, [2 << 20]);
  await new Client(url, { token, ca: cert }).deleteTopic(topic);
});

test("a private certificate authority is added to the default ones", async (t) => {
  const [own, extra] = [certificate(t, "own"), certificate(t, "extra")];
  const [ownUrl, extraUrl] = await Promise.all([own, extra].map((options) => proxy(t, (_request, response) => response.end(), options)));
  const created = t.mock.method(tls, "createSecureContext");
  for (const ca of [own.cert, Buffer.from(own.cert)]) await new Client(ownUrl, { ca }).call("GET", "/");
  assert.equal(created.mock.callCount(), 1);
  const trusted = created.mock.calls[0].arguments[0]?.ca as string[];
  assert.ok(trusted.length > tls.rootCertificates.length);
  // The open connection is not reused for a client that trusts another authority.
  await assert.rejects(new Client(ownUrl, { ca: extra.cert }).call("GET", "/"), CertificateError);

  // Node.js reads this variable only when it starts.
  const env = { ...process.env, NODE_EXTRA_CA_CERTS: extra.file };
  const script = `import { Client } from "spillway-mq"; await new Client("${extraUrl}", { ca_file: process.argv[1] }).call("GET", "/");`;
  await promisify(execFile)(process.execPath, ["--input-type=module", "--eval", script, own.file], { env });
});

const disconnect: Intercept = (_request, response) => response.destroy();
const truncate: Intercept = (_request, response) =>
  response.writeHead(206, { "content-length": 9 }).write("\0", () => response.destroy());
const withoutStore = JSON.stringify({ results: [{ error: { code: "unavailable", message: "no store", retryable: true } }] });

test("a client stays with one address until that is away", async (t) => {
  const outages: Intercept[] = [disconnect, (_, response) => response.writeHead(503).end(), (_, response) => response.end(withoutStore)];
  for (const outage of outages) {
    const { topic, bodies } = await setUp();
    const used: string[] = [];
    const serve = (name: string): Promise<string> =>
      proxy(t, (request, response, forward) => {
        if (request.url === "/healthz") return forward();
        used.push(request.headers["spillway-deployment"] ? name : "no ID");
        return used.length === 2 ? outage(request, response, forward) : forward();
      });
    const addresses = [await proxy(t, disconnect), await serve("first"), await serve("second")];
    const producer = new Producer(new Client(addresses.join(", "), { token, on_warning: () => {} }), topic);
    for (const body of "abc") await producer.send(body);
    assert.deepEqual([used, await bodies()], [["first", "first", "second", "second"], ["a", "b", "c"]]);
  }
});

test("a failed upload or download moves to the next address", async (t) => {
  const outages: [method: string, path: string, outage: Intercept][] = [
    ["PUT", "/v1/objects/", disconnect],
    ["GET", "/v1/objects/", disconnect],
    ["GET", "/v1/objects/", (_, response) => response.writeHead(503).end()],
    ["GET", "/v1/objects/", truncate],
    ["POST", "/uploads", (_, response) => response.end(withoutStore.replace("results", "uploads"))],
  ];
  for (const [method, path, outage] of outages) {
    const { topic, consumer } = await setUp();
    const used: string[] = [];
    const serve = (name: string): Promise<string> =>
      proxy(t, (request, response, forward) => {
        if (request.url?.endsWith("/claims")) request.headers["x-fault"] = "by-reference";
        const isFirst = request.method === method && request.url?.includes(path) && used.push(name) === 1;
        return isFirst ? outage(request, response, forward) : forward();
      });
    const client = new Client([await serve("first"), await serve("second")], { token });
    await new Producer(client, topic).send(Buffer.alloc(2 << 20));
    const sizes: number[] = [];
    const worker: Consumer = consumer({ handler: ({ body }) => (sizes.push(body.length), worker.stop()) }, client);
    await worker.run();
    assert.deepEqual([used, sizes], [["first", "second"], [2 << 20]]);
  }
});

test("addresses of different deployments are refused", async (t) => {
  const { topic, bodies } = await setUp();
  let isAway = false;
  const other = await proxy(t, (request, response, forward) =>
    isAway && request.url !== "/healthz" ? response.destroy() : forward(({ headers }) => (headers["spillway-deployment"] = "other")),
  );
  const message = `wrong_deployment: ${endpoint} and ${other} belong to different deployments`;
  await assert.rejects(new Producer(new Client([endpoint, other], { token }), topic).send("a"), { message, retryable: false });

  // This address misses the first check, so the server itself has to refuse the request.
  isAway = true;
  const late = await proxy(t, (request, response, forward) => (request.url === "/healthz" ? response.destroy() : forward()));
  await assert.rejects(new Producer(new Client([other, late], { token }), topic).send("a"), WrongDeploymentError);
  assert.deepEqual(await bodies(), []);
});

test("a comma in a path does not separate addresses", async (t) => {
  const url = await proxy(t, (request, response) => response.end(JSON.stringify({ path: request.url })));
  assert.deepEqual(await new Client(`${url}/a,b`).call("GET", "/c"), { path: "/a,b/c" });
  for (const list of [[], [url, "127.0.0.1:1"]]) assert.throws(() => new Client(list), TypeError);
});

test("no request is sent before an address has reported its deployment", async (t) => {
  const paths: unknown[] = [];
  const away = await proxy(t, (request, response) => (paths.push(request.url), response.writeHead(503).end()));
  const client = new Client([away, away], { retry_for: 0 });
  for (let i = 0; i < 2; i++) await assert.rejects(client.getTopic("a"), { retryable: true });
  assert.deepEqual(paths, Array(4).fill("/healthz"));
});

test("a server that does not report its deployment is accepted with one warning", async (t) => {
  const { topic } = await setUp();
  const unnamed = await proxy(t, (_request, _response, forward) => forward(({ headers }) => delete headers["spillway-deployment"]));
  const warnings: string[] = [];
  const client = new Client([unnamed, endpoint], { token, on_warning: (warning) => warnings.push(warning) });
  for (let i = 0; i < 2; i++) await client.getTopic(topic);
  assert.deepEqual(warnings.map((warning) => warning.split(" ")[0]), [unnamed]);
});
