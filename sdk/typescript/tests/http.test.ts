// Timeouts, redirects, credentials in URLs, malformed requests and a custom fetch.
import assert from "node:assert/strict";
import { text } from "node:stream/consumers";
import { test } from "node:test";
import { setImmediate } from "node:timers/promises";
import { inspect } from "node:util";
import { Client, Producer } from "spillway-mq";
import { advance, holdTimers } from "./clock.js";
import { endpoint, proxy, setUp, until } from "./support.js";

const hidesSecret = (value: unknown): boolean => !inspect(value, { depth: 9 }).includes("secret");

test("an attempt ends with retry_for, plus the time for a long poll or a large body", async (t) => {
  const timers = holdTimers(1);
  const url = await proxy(t, () => {});
  for (const { options = { retry_for: 2 }, path = "/", body = {}, want } of [
    { want: 2 },
    { options: { retry_for: 0 }, want: 40 },
    { options: { retry_for: 2, sign: () => new Promise<never>(() => {}) }, want: 2 },
    { body: { wait: 20 }, want: 22 },
    { path: "/?wait=10", want: 12 },
    { body: { text: "x".repeat(300_000) }, want: 5 },
  ]) {
    const failure = assert.rejects(new Client(url, options).call("POST", path, body), /timed out/);
    await until(() => timers().length > 0);
    await setImmediate(); // the timer for the credentials precedes that for the response
    assert.deepEqual(timers().map(({ seconds }) => seconds), [want]);
    advance(want);
    timers()[0].fire();
    await failure;
  }
});

test("a response that arrives while the event loop is blocked is no timeout", async (t) => {
  const timers = holdTimers(1);
  const url = await proxy(t, (_request, response) => {
    response.end("{}");
    advance(10);
    timers()[0].fire();
  });
  await new Client(url, { retry_for: 2 }).call("GET", "/");
});

test("a redirect is followed only with the same method, and without credentials to another host", async (t) => {
  const received: string[] = [];
  const serve = (): Promise<string> =>
    proxy(t, async (request, response) => {
      const [, status, where] = request.url!.split("/");
      const location = { same: "/final?secret", other: `${other}/final?secret`, loop: request.url }[where];
      if (location) return response.writeHead(Number(status), { location }).end();
      received.push(`${request.method} ${await text(request)} ${request.headers.authorization}`);
      return response.end();
    });
  const other: string = await serve();
  const url = await serve();
  const client = new Client(url, { token: "t" });
  await client.call("POST", "/307/same", {});
  await client.call("GET", "/301/same");
  await new Client(url).call("POST", "/308/other", {});
  await assert.rejects(client.call("POST", "/301/same", {}), new RegExp(`redirects to ${url}/final;`));
  for (const caller of [client, new Client(url, { sign: () => ({ "x-key": "k" }) })]) {
    await assert.rejects(caller.call("POST", "/307/other", {}), new RegExp(`redirects to ${other}/final;`));
  }
  await assert.rejects(client.call("GET", "/307/loop"), /status 307/);
  assert.deepEqual(received, ["POST {} Bearer t", "GET  Bearer t", "POST {} undefined"]);
});

test("the password of an endpoint is sent as basic authentication, and never shown", async (t) => {
  let authorization: unknown;
  const url = await proxy(t, (request, response) => {
    authorization = request.headers.authorization;
    response.destroy();
  });
  const client = new Client(url.replace("//", "//worker:é%2F@secret@"), { retry_for: 0 });
  await assert.rejects(client.getTopic("t"), hidesSecret);
  assert.deepEqual([authorization, client.endpoint], [`Basic ${Buffer.from("worker:é/@secret").toString("base64")}`, url]);
  assert.throws(() => new Client(url.replace("//", "//worker:secret/@")), hidesSecret);
});

test("a malformed request is a TypeError that quotes no header", async () => {
  for (const [options, method, body] of [
    [{ token: "secret\nsecret" }, "GET"],
    [{ sign: () => ({ "a secret": "" }) }, "GET"],
    [{ sign: () => ({ "transfer-encoding": "chunked" }) }, "POST"],
    [{}, "GET", {}],
    [{}, "/v1/topics"],
  ] as const) {
    const request = new Client(endpoint, options).call(method, "/", body);
    await assert.rejects(request, (error) => error instanceof TypeError && hidesSecret(error));
  }
});

test("a send fails if a proxy responds with status 200 in the server's place", async (t) => {
  for (const body of ["<h1>Welcome</h1>", "{}", '{"results": []}']) {
    const url = await proxy(t, (_request, response) => response.end(body));
    await assert.rejects(new Producer(new Client(url, { on_warning: () => {} }), "t").send("a"), /not from Spillway/);
  }
});

test("the option fetch also carries uploads and downloads", async (t) => {
  const custom = t.mock.fn((url: string, init: RequestInit) => fetch(url, init));
  const { producer, seal, consumer, faults } = await setUp({}, { fetch: custom });
  producer.send(new Blob([Buffer.alloc(2 << 20)]));
  await seal();
  faults.claims = ["by-reference"];
  await consumer({ handler: () => {} }).run();
  const transfers = custom.mock.calls.map((call) => call.arguments).filter(([url]) => url.includes("/v1/objects/"));
  assert.deepEqual(transfers.map(([, { method = "GET" }]) => method), ["PUT", "GET"]);
  assert.throws(() => new Client(endpoint, { fetch, ca: "pem" }), /cannot be combined/);
});

test("a response without a length is requested again if it was cut off", async (t) => {
  const whole = '{"name": "q", "subscription": "s"}';
  const bodies = ["", whole.slice(0, 9), whole];
  const url = await proxy(t, (request) => {
    request.resume().on("end", () => request.socket.end(`HTTP/1.1 200 OK\r\nContent-Type: application/json\r\n\r\n${bodies.shift()}`));
  });
  assert.deepEqual([(await new Client(url).jobQueue("q")).name, bodies], ["q", []]);
});
