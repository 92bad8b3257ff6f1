// Small requests use undici instead of fetch, and must behave as they do with fetch. Most tests make a request both ways and compare.
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { subscribe, unsubscribe } from "node:diagnostics_channel";
import { once } from "node:events";
import http from "node:http";
import net, { type AddressInfo } from "node:net";
import { text } from "node:stream/consumers";
import { type TestContext, test } from "node:test";
import { promisify } from "node:util";
import zlib from "node:zlib";
import { Client, type ClientOptions, type SpillwayError } from "spillway-mq";
import { getGlobalDispatcher, type Dispatcher, MockAgent, ProxyAgent, setGlobalDispatcher } from "undici";
import { type Intercept, proxy, setUp } from "./support.js";
import { onePiece } from "./transfer-support.js";

const post = (url: string, options: ClientOptions = {}): Promise<unknown> =>
  new Client(url, { retry_for: 0, ...options }).call("POST", "/path?a=b c", { text: "é" });
const describe = ({ name, code, message, retryable }: SpillwayError): object => ({ name, code, message, retryable });

/** Returns the result or the error of a request, after checking that it is the same with fetch. */
async function compare(t: TestContext, respond: Intercept, options: ClientOptions = {}): Promise<any> {
  const url = await proxy(t, async (request, response, forward) => {
    Object.assign(request, { body: await text(request) });
    respond(request, response, forward);
  });
  const direct = await post(url, options).catch(describe);
  assert.deepEqual(direct, await post(url, { ...options, fetch }).catch(describe));
  return direct;
}

test("a small POST and a GET bypass fetch, and instrumentation still sees them", async (t) => {
  const stacks: string[] = [];
  const record = (): void => void stacks.push(new Error().stack!);
  const limit = Error.stackTraceLimit;
  Error.stackTraceLimit = 100;
  subscribe("undici:request:create", record);
  t.after(() => {
    unsubscribe("undici:request:create", record);
    Error.stackTraceLimit = limit;
  });
  await compare(t, (_request, response) => response.end("{}"));
  await new Client(await proxy(t, (_request, response) => response.end("{}"))).call("GET", "/");
  assert.deepEqual(stacks.map((stack) => /at dispatch .*node-undici/.test(stack)), [true, false, true]);
});

test("the server receives the same request as from fetch", async (t) => {
  const unusual = { "X-Padded": " a ", "Content-Type": "text/plain", "User-Agent": "mine", host: "ignored" };
  for (const options of [{ token: "t" }, { sign: () => unusual }]) {
    const echo = await compare(t, ({ url, headers, body }: any, response) => {
      const forBrowsers = { "accept-language": undefined, "sec-fetch-mode": undefined };
      response.end(JSON.stringify({ url, headers: { ...headers, ...forBrowsers }, body }));
    }, options);
    assert.deepEqual([echo.url, echo.body], ["/path?a=b%20c", '{"text":"é"}']);
  }
});

test("a response is decoded as by fetch", async (t) => {
  const json = Buffer.from(`\ufeff${JSON.stringify({ text: "é".repeat(100_000) })}`);
  for (const [encoding, body] of [
    ["identity", json],
    ["GZIP", zlib.gzipSync(json)],
    ["deflate", zlib.deflateSync(json)],
  ] as const) {
    const result = await compare(t, (_request, response) => {
      response.writeEarlyHints({ link: "</a>; rel=preload" });
      response.writeHead(200, { "content-encoding": encoding, "x-name": ["é", "Ä"] }).end(body);
    });
    assert.equal(result.text.length, 100_000);
  }
});

test("a response in another encoding is refused with the cause", async (t) => {
  const url = await proxy(t, (_request, response) => response.writeHead(200, { "content-encoding": "br" }).end(zlib.brotliCompressSync("{}")));
  await assert.rejects(post(url), /cannot decode a response with the Content-Encoding br/);
});

test("a failure is the same error as with fetch", async (t) => {
  const failures: [string, Intercept][] = [
    ["no_answer", (_request, response) => response.destroy()],
    ["no_answer", (_request, response) => response.writeHead(200, { "content-length": 9 }).write("{", () => response.destroy())],
    ["http_error", (_request, response) => response.writeHead(413, { "content-length": 9 }).write("{", () => response.destroy())],
    ["http_error", (_request, response) => response.writeHead(421).end()],
    ["http_error", (_request, response) => response.writeHead(302, { location: "/other" }).end()],
  ];
  for (const [code, respond] of failures) assert.equal((await compare(t, respond)).code, code);
});

test("an abort closes the connection, before and during the response", async (t) => {
  for (const hasBegun of [false, true]) {
    const controller = new AbortController();
    let closed: Promise<unknown> | undefined;
    const url = await proxy(t, (_request, response) => {
      closed = once(response, "close");
      if (hasBegun) response.write("{", () => setTimeout(() => controller.abort(new Error("enough")), 20));
      else controller.abort(new Error("enough"));
    });
    await assert.rejects(new Client(url).call("POST", "/", {}, controller.signal), /enough/);
    await closed;
  }
});

test("a replaced fetch gets every request", async (t) => {
  const url = await proxy(t, (_request, response) => response.end("{}"));
  t.mock.method(globalThis, "fetch", async () => Response.json({ mocked: true }));
  assert.deepEqual(await post(url), { mocked: true });
});

test("a fetch that was replaced before the import gets every request if it is passed as the option", async (t) => {
  const url = await proxy(t, (_request, response) => response.end("{}"));
  const program = `globalThis.fetch = async () => Response.json({ mocked: true });
    const { Client } = await import("spillway-mq");
    console.log((await new Client("${url}", { fetch }).call("POST", "/", {})).mocked);`;
  assert.equal((await promisify(execFile)(process.execPath, ["--input-type=module", "--eval", program])).stdout.trim(), "true");
});

function install(t: TestContext, dispatcher: Dispatcher): void {
  const original = getGlobalDispatcher();
  setGlobalDispatcher(dispatcher);
  t.after(() => setGlobalDispatcher(original));
}

test("a mock as the global dispatcher gets every request", async (t) => {
  const url = await proxy(t, (_request, response) => response.end("{}"));
  const mock = new MockAgent();
  for (const method of ["GET", "POST"]) mock.get(url).intercept({ path: "/", method }).reply(200, { mocked: method });
  install(t, mock);
  for (const method of ["GET", "POST"]) assert.deepEqual(await new Client(url).call(method, "/"), { mocked: method });
});

test("a proxy as the global dispatcher carries API requests, uploads and downloads", async (t) => {
  const { producer, seal, consumer, faults } = await setUp();
  let tunnelled = "";
  const server = http.createServer().on("connect", (request, socket) => {
    const { hostname, port } = new URL(`http://${request.url}`);
    const upstream = net.connect(Number(port), hostname).on("error", () => socket.destroy());
    socket.write("HTTP/1.1 200 OK\r\n\r\n");
    socket.on("data", (chunk: Buffer) => (tunnelled += chunk.toString("latin1"))).on("error", () => upstream.destroy());
    socket.pipe(upstream).pipe(socket);
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  const agent = new ProxyAgent({ uri: `http://127.0.0.1:${(server.address() as AddressInfo).port}`, proxyTunnel: true });
  install(t, agent);
  t.after(() => agent.destroy().then(() => server.close()));
  producer.send(onePiece);
  await seal();
  faults.claims = ["by-reference"];
  await consumer({ handler: () => {} }).run();
  for (const request of [/POST \S+\/claims /, /PUT \/v1\/objects\//, /GET \/v1\/objects\//]) assert.ok(request.test(tunnelled), `${request}`);
});
