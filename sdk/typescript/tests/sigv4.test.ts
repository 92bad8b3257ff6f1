// Run by `make test SUITE=sdk-typescript`. Every request goes to a local proxy that verifies signatures with the AWS SDK for Go.
import assert from "node:assert/strict";
import { beforeEach, test } from "node:test";
import { Client, Consumer, type Credentials, Producer, sigV4 } from "spillway-mq";
import { fromNow } from "./clock.js";
import { skewDate, VISIBILITY } from "./support.js";

const proxy = process.env.SPILLWAY_IAM_ENDPOINT;
const functionUrl = "https://abc.lambda-url.eu-north-1.on.aws/";
const gatewayUrl = "https://abc.execute-api.eu-west-1.amazonaws.com";
let sent: string[]; // for each request, the access key, or else the Authorization header

const realFetch = fetch;
globalThis.fetch = (input, init) => {
  const [url, headers] = [new URL(input as string), new Headers(init?.headers)];
  sent.push((headers.get("authorization") ?? "").replace(/.*Credential=(\w+)\/.*/, "$1"));
  if (url.protocol === "https:") headers.set("X-Test-Host", url.host);
  if (headers.has("x-amz-date")) assert.equal(init?.redirect, "manual");
  return realFetch(proxy + url.pathname + url.search, { ...init, headers });
};

beforeEach(() => {
  sent = [];
  process.env = { AWS_ACCESS_KEY_ID: "env", AWS_SECRET_ACCESS_KEY: "secret/env", AWS_SESSION_TOKEN: "token/env" };
  process.env.AWS_REGION = "us-east-2";
});

function credentials(key: string, minutes?: number): Credentials {
  const expiration = minutes === undefined ? undefined : fromNow(60 * minutes);
  const sessionToken = key === "permanent" ? undefined : `token/${key}`;
  return { accessKeyId: key, secretAccessKey: `secret/${key}`, sessionToken, expiration };
}

/** Returns a client whose provider returns or throws each outcome once. */
function clientWith(...outcomes: (Credentials | Error)[]): Client {
  const provider = async (): Promise<Credentials> => {
    const outcome = outcomes.shift()!;
    if (outcome instanceof Error) throw outcome;
    return outcome;
  };
  return new Client(functionUrl, { iam: sigV4({ credentials: provider }) });
}

const list = (client: Client): Promise<unknown> => client.call("GET", "/v1/topics");

test("the address or the options decide the scope", async () => {
  const overridden = sigV4({ credentials: () => credentials("permanent"), region: "us-west-1", service: "lambda" });
  for (const client of [
    new Client(functionUrl),
    new Client(functionUrl, { token: "for the gateway" }),
    new Client(gatewayUrl),
    new Client(gatewayUrl, { iam: overridden }),
    new Client("https://gateway.example:8443", { iam: sigV4() }),
    new Client("https://function.example", { iam: sigV4({ region: "ap-south-1", service: "lambda" }) }),
  ]) {
    await list(client);
  }
  assert.deepEqual(sent, ["env", "env", "env", "permanent", "env", "env"]);
  assert.match((await sigV4()("GET", `${proxy}/_aws/lambda-url/abc`, {})).authorization, /\/us-east-2\/lambda\//);
});

test("other authentication is not replaced", async () => {
  for (const client of [
    new Client(gatewayUrl, { token: "t" }),
    new Client(functionUrl, { sign: () => ({ Authorization: "own" }) }),
    new Client("https://abc.lambda-url.eu-north-1.on.aws.example"),
  ]) {
    await assert.rejects(list(client), /not signed/);
  }
  assert.deepEqual(sent, ["Bearer t", "own", ""]);
});

test("unusual paths, queries and headers", async () => {
  const client = new Client(functionUrl, { sign: () => ({ "X-Note": "two  spaces", "User-Agent": "test" }) });
  // The server's own error shows that the signature was accepted.
  for (const path of ["/v1/a%20b/c:d(e)*~%C3%A9", "/v1/x?b=2&a-b=3&a=%2B+%C3%A9*/&b=1&empty=&flag"]) {
    await assert.rejects(client.call("POST", path, { text: "é" }), { code: "route_not_found" });
  }
});

test("names of delayed messages", async () => {
  const [client, topic, name] = [new Client(functionUrl), crypto.randomUUID(), "cart/../4 2+%é&=*'~"];
  await client.createTopic(topic, { delays: "allowed" });
  await client.replaceNamed(topic, name, "a", { delay: 60 });
  assert.equal((await client.getNamed(topic, name)).name, name);
  await client.cancelNamed(topic, name);
});

test("presigned requests are not signed", async () => {
  const client = new Client(functionUrl, { sign: (_, url) => ({ "X-Fault": url.endsWith("/claims") ? "by-reference" : "" }) });
  const [topic, large, received] = [crypto.randomUUID(), Buffer.alloc(2 << 20, "x"), [] as boolean[]];
  await client.createTopic(topic);
  await client.createSubscription(topic, "s", { visibility_timeout: VISIBILITY });
  await new Producer(client, topic).send(large);
  await client.call("POST", `/v1/topics/${topic}/seal`);
  await new Consumer(client, topic, "s", { wait: 0.1, handler: (m) => received.push(large.equals(m.body)) }).run();
  assert.deepEqual([received, sent.filter((key) => key === "").length], [[true], 2]); // the upload and the download
});

test("each attempt uses current credentials", async () => {
  const [keys, faults] = [["first", "second"], ["gateway", ""]];
  const iam = sigV4({ credentials: () => credentials(keys.shift()!, 1) });
  await list(new Client(functionUrl, { iam, sign: () => ({ "X-Fault": faults.shift()! }) }));
  assert.deepEqual(sent, ["first", "second"]);
});

test("credentials are cached until they are about to expire", async () => {
  const client = clientWith(credentials("short", 4), new Error("unplugged"), credentials("long", 60), credentials("unused"));
  await Promise.all([list(client), list(client)]);
  for (let i = 0; i < 3; i++) await list(client);
  assert.deepEqual(sent, ["short", "short", "short", "long", "long"]);
});

test("a provider is retried only after it has worked", async () => {
  const client = clientWith(new Error("unplugged"), credentials("first", -1), new Error("unplugged"), credentials("second"));
  await assert.rejects(list(client), /no_credentials: .*unplugged/);
  await list(client);
  await list(client);
  assert.deepEqual(sent, ["first", "second"]);
});

test("a wrong clock is corrected from the rejection, even without retries", async (t) => {
  const setSkew = skewDate(t, 0);
  const client = new Client(functionUrl, { retry_for: 0 });
  for (const skew of [3600, -3600, 0]) {
    setSkew(skew);
    sent = [];
    await Promise.all([list(client), list(client)]);
    await list(client);
    assert.equal(sent.length, 5); // only the first two requests are rejected
  }
});

test("errors explain and hide secrets", async () => {
  process.env.AWS_SECRET_ACCESS_KEY = "wrong";
  await assert.rejects(list(new Client(functionUrl)), { message: "http_error: status 403: the signature does not match" });
  process.env = {};
  await assert.rejects(list(new Client(functionUrl)), /AWS_ACCESS_KEY_ID/);
  await assert.rejects(list(new Client("https://function.example", { iam: sigV4() })), /AWS_REGION/);
  assert.throws(() => new Client(gatewayUrl, { iam: sigV4(), token: "t" }), /token/);
  assert.deepEqual(sent, ["env"]);
});
