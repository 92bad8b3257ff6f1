// Downloads over a faulty link, and the forms in which a handler gets a body.
import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { readdir, readFile, writeFile } from "node:fs/promises";
import { dirname, join } from "node:path";
import { buffer } from "node:stream/consumers";
import { test } from "node:test";
import { gzipSync } from "node:zlib";
import { type Client, Consumer, type Message } from "spillway-mq";
import { makeMessage, runHandler } from "spillway-mq/testing";
import { advance, fromNow, heldTimer, holdTimers } from "./clock.js";
import { collect, fireTimer, type Intercept, setUp, until } from "./support.js";
import { editResponse, link, MIB, onePiece, s3Error, silence, tempFolder, threeParts, web } from "./transfer-support.js";

/** The other extensions announce the stop. */
const isRenewal = (extension: object): boolean => !("count_delivery" in extension);

const GATHER_SECONDS = 0.05;
const WHOLE = `GET 0-${onePiece.length - 1}`;
const RANGES = [`GET 0-${8 * MIB - 1}`, `GET ${16 * MIB}-${16 * MIB}`, `GET ${8 * MIB}-${16 * MIB - 1}`];

const readers: Record<string, (message: Message) => Promise<Uint8Array>> = {
  bytes: (message) => message.bytes(),
  stream: (message) => buffer(message.stream()),
  file: async (message) => readFile(await message.file()),
};

/** Sends a body, and returns what `use` returns for its message in a handler that has not downloaded it. */
async function handle<T>(client: Client, body: Buffer, use: (message: Message) => Promise<T>, Class = Consumer): Promise<T> {
  const { topic, producer } = await setUp();
  await producer.send(body);
  let result!: Promise<T>;
  const handler = (message: Message): Promise<unknown> => (result = use(message)).catch(() => {}).finally(() => consumer.stop());
  const consumer = new Class(client, topic, "s", { handler, download: false, wait: 0.1 });
  await consumer.run();
  return result;
}

const flipBit = editResponse((body) => body.fill(body[0] ^ 1, 0, 1));
const breakAfter = (length: number, isReceived: () => boolean): Intercept => (_request, response, forward) =>
  forward(async (upstream) => {
    response.writeHead(206, upstream.headers).write((await buffer(upstream)).subarray(0, length));
    await until(isReceived);
    response.destroy();
  });

const pauseEarly = (pause: () => Promise<void>): Intercept => (_request, response, forward) =>
  forward(async (upstream) => {
    const body = await buffer(upstream);
    response.writeHead(206, upstream.headers).write(body.subarray(0, 100));
    await pause();
    response.end(body.subarray(100));
  });

/** Waits until a download has begun to gather bytes, and makes it pass them on. */
async function endGathering(): Promise<void> {
  holdTimers(GATHER_SECONDS);
  await fireTimer(GATHER_SECONDS);
  holdTimers(Infinity);
}

for (const [name, readBody] of Object.entries(readers)) {
  test(`${name}: the ranges of a large body are requested at once, and share one renewal of their URL`, async (t) => {
    const held: (() => void)[] = [];
    const rejectTogether: Intercept = (...exchange) => {
      if (held.push(() => s3Error(403, "AccessDenied")(...exchange)) === 3) for (const reject of held) reject();
    };
    const encodings = new Set<unknown>();
    const { client, transfers, calls } = await link(t, (n, { headers }) => (encodings.add(headers["accept-encoding"]), n <= 3 && rejectTogether));
    assert.ok(threeParts.equals(await handle(client, threeParts, readBody)));
    assert.deepEqual([transfers.slice(3).toSorted(), [...encodings]], [RANGES, ["identity"]]);
    assert.deepEqual(calls.extend.filter(isRenewal).map(({ references, visibility_timeout }) => [references, visibility_timeout]), [[true, undefined]]);
  });

  test(`${name}: a few bytes keep their place before the large chunks that follow a pause`, async (t) => {
    // A stream gathers nothing, so its reader sees the first bytes.
    const chunks: Uint8Array[] = [];
    const readChunks = async (message: Message): Promise<Uint8Array> => {
      for await (const chunk of message.stream()) chunks.push(chunk);
      return Buffer.concat(chunks);
    };
    const isStream = name === "stream";
    const { client, transfers } = await link(t, () => pauseEarly(isStream ? () => until(() => chunks.length > 0) : endGathering));
    const sent = threeParts.subarray(0, 3 * MIB);
    assert.ok(sent.equals(await handle(client, sent, isStream ? readChunks : readBody)));
    assert.deepEqual(transfers, [`GET 0-${sent.length - 1}`]);
  });

  test(`${name}: a proxy that ignores ranges still delivers a large body`, async (t) => {
    const { client } = await link(t, (_, request) => void delete request.headers.range);
    assert.ok(threeParts.equals(await handle(client, threeParts, readBody)));
  });
}

test("a damaged download to memory or a file is repeated once", async (t) => {
  for (const readBody of [readers.bytes, readers.file]) {
    const once = await link(t, (n) => n === 2 && flipBit);
    assert.ok(threeParts.equals(await handle(once.client, threeParts, readBody)));
    const always = await link(t, () => flipBit);
    await assert.rejects(handle(always.client, onePiece, readBody), { code: "corrupt", retryable: false });
    assert.deepEqual([once.transfers.length, always.transfers], [6, [WHOLE, WHOLE]]);
  }
});

test("a damaged stream fails before its last bytes", async (t) => {
  for (const body of [onePiece, threeParts]) {
    const { client } = await link(t, (n) => n === 1 && flipBit);
    let length = 0;
    const count = async (message: Message): Promise<void> => {
      for await (const chunk of message.stream()) length += chunk.length;
    };
    await assert.rejects(handle(client, body, count), { code: "corrupt" });
    assert.ok(length < body.length);
  }
});

test("the retry period restarts with each byte", async (t) => {
  const chunks: Uint8Array[] = [];
  const { client, transfers } = await link(t, (n) => n <= 3 && breakAfter(1, () => chunks.length === n && (advance(61), true)));
  await handle(client, onePiece, async (message) => {
    for await (const chunk of message.stream()) chunks.push(chunk);
  });
  assert.ok(onePiece.equals(Buffer.concat(chunks)));
  assert.deepEqual(transfers, [0, 1, 2, 3].map((start) => `GET ${start}-${onePiece.length - 1}`));
});

test("the stall timeout ends a silent attempt, and does not run while the reader pauses", async (t) => {
  const { client, transfers } = await link(t, (n) => n === 1 && silence, { stall_timeout: 123 });
  await handle(client, onePiece, async (message) => {
    const reader = message.stream().getReader();
    const first = reader.read();
    await until(() => transfers.length === 1);
    heldTimer(123)!.fire();
    await first;
    assert.deepEqual([transfers, heldTimer(123)], [[WHOLE, WHOLE], undefined]);
    await reader.cancel();
  });
});

test("a stream outlasts an outage that ends before the reader needs the bytes", async (t) => {
  let failures = 0;
  const outage: Intercept = (_request, response) => response.writeHead(503, { "retry-after": "600" }).end(() => failures++);
  const { client, transfers } = await link(t, (_, { headers }) => `GET ${headers.range?.slice(6)}` === RANGES[1] && failures === 0 && outage);
  const chunks: Uint8Array[] = [];
  await handle(client, threeParts, async (message) => {
    for await (const chunk of message.stream()) {
      if (chunks.push(chunk) > 1) continue;
      await until(() => failures > 0);
      await collect(client.listSubscriptions(message.topic!)); // the failure arrives before this response
    }
  });
  assert.deepEqual([threeParts.equals(Buffer.concat(chunks)), transfers.slice(3)], [true, [RANGES[1]]]);
});

test("a response with another range is not accepted", async (t) => {
  const shift = editResponse((body, { headers }) => {
    headers["content-range"] = `bytes 1-${body.length}/${body.length + 1}`;
    return body;
  });
  const { client, transfers } = await link(t, (n) => n === 1 && shift);
  assert.ok(onePiece.equals(await handle(client, onePiece, readers.stream)));
  assert.deepEqual(transfers, [WHOLE, WHOLE]);
});

test("a URL is renewed before its use if it is about to expire", async (t) => {
  for (const [secondsLeft, use, renewals] of [[-1, "bytes", 1], [200, "bytes", 0], [200, "url", 1], [400, "url", 0]] as const) {
    const expires_at = fromNow(secondsLeft).toISOString();
    const age = editResponse((body) => JSON.stringify(JSON.parse(`${body}`), (name, value) => (name === "reference" ? { ...value, expires_at } : value)));
    const { client, calls } = await link(t, undefined, { api: (call) => !call.receipts && age });
    await handle<unknown>(client, onePiece, (message) => message[use]());
    assert.equal(calls.extend.filter(isRenewal).length, renewals);
  }
});

test("a body with Content-Encoding arrives as it is stored, or fails if only fetch can download it", async (t) => {
  const packed = gzipSync(Buffer.concat([onePiece, Buffer.alloc(MIB)]));
  const encoded = editResponse((body, { headers }) => ((headers["content-encoding"] = "gzip"), body));
  const download = async (options = {}, Class = Consumer) => handle((await link(t, () => encoded, options)).client, packed, readers.bytes, Class);
  assert.ok(packed.equals(await download()));
  await assert.rejects(download({ fetch }), { code: "unsupported" });
  await assert.rejects(download({ Class: web.Client }, web.Consumer), { code: "unsupported" });
  const replaced = t.mock.method(globalThis, "fetch");
  assert.ok(packed.equals(await download()));
  assert.ok(replaced.mock.calls.some((call) => `${call.arguments[0]}`.includes("/v1/objects/")));
});

test("a temporary file is downloaded once, and removed when the handler ends", async (t) => {
  const { client, transfers } = await link(t);
  let kept!: Message;
  const [first, second] = await handle(client, onePiece, (message) => Promise.all([(kept = message).file(), message.file()]));
  assert.deepEqual([second, transfers, existsSync(dirname(first))], [first, [WHOLE], false]);
  await assert.rejects(kept.file(), /only while a handler runs/);

  let path = "";
  const handler = async (message: Message): Promise<never> => Promise.reject(new Error(await readFile((path = await message.file()), "utf8")));
  const { reason } = await runHandler(handler, makeMessage({ body: "inline" }));
  assert.deepEqual([reason, existsSync(path)], ["Error: inline", false]);
});

test("save replaces a file only with a verified body", async (t) => {
  const folder = await tempFolder(t);
  const path = join(folder, "video");
  await writeFile(path, "old");
  const { client } = await link(t, (n) => n <= 2 && flipBit);
  await handle(client, onePiece, async (message) => {
    await assert.rejects(message.save(path), { code: "corrupt" });
    assert.deepEqual([await readdir(folder), await readFile(path, "utf8")], [["video"], "old"]);
    await message.save(path);
  });
  assert.deepEqual([await readdir(folder), onePiece.equals(await readFile(path))], [["video"], true]);
});

test("a bare URL returns the body, even one that was delivered inline", async (t) => {
  for (const client of [(await link(t)).client, (await setUp()).client]) {
    assert.ok(onePiece.equals(await handle(client, onePiece, async (message) => buffer((await fetch(await message.url())).body!))));
  }
});

test("a body without a URL for tools says why", async (t) => {
  await assert.rejects(handle((await setUp()).client, Buffer.from("small"), (message) => message.url()), /unsupported: .*metadata store; use message.file/);
  for (const [change, reason] of [[{ offset: 1 }, /part of an object/], [{ headers: { a: "b" } }, /need request headers/]] as const) {
    const edit = editResponse((body) => JSON.stringify(JSON.parse(`${body}`), (name, value) => (name === "reference" ? { ...value, ...change } : value)));
    await assert.rejects(handle((await link(t, undefined, { api: () => edit })).client, onePiece, (message) => message.url()), reason);
  }
});
