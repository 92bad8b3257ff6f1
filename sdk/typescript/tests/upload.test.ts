// Uploads over a faulty link, and how a producer orders them.
import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { openAsBlob } from "node:fs";
import { appendFile, truncate } from "node:fs/promises";
import { Readable } from "node:stream";
import { test } from "node:test";
import { setImmediate } from "node:timers/promises";
import { type Body, type Client, digest, openFile, Producer, read, type UploadedObject } from "spillway-mq";
import { advance, holdTimers } from "./clock.js";
import { collect, type Intercept, setUp, until } from "./support.js";
import { disconnect, editResponse, link, MIB, onePiece, s3Error, silence, tempFile, threeParts, web } from "./transfer-support.js";

const PART = `PUT ${8 * MIB}`;
const WHOLE = `PUT ${onePiece.length}`;

const md5 = (bytes: Buffer): string => createHash("md5").update(bytes).digest("base64");
const kinds = (calls: Record<string, object[]>): string[] => calls.uploads.flatMap((call) => Object.keys(call));

async function assertStored(client: Client, topic: string, uploaded: UploadedObject, want: Buffer): Promise<void> {
  const message = await client.getMessage(topic, (await client.reference(topic, uploaded)).id!);
  assert.ok(want.equals(message.body));
}

const flipBit: Intercept = (request, _response, forward) => {
  request.prependOnceListener("data", (chunk: Buffer) => (chunk[0] ^= 1));
  forward();
};
const loseResponse: Intercept = (_request, response, forward) => forward(() => response.writeHead(200).destroy());

test("every kind of large body goes in parts, with its checksum, type and progress", async (t) => {
  const { topic } = await setUp();
  const path = await tempFile(t, threeParts);
  const { size, checksum } = await digest(threeParts);
  const chunks = [threeParts.subarray(0, 5), threeParts.subarray(5)];
  const bodies: [Body, string?][] = [
    [threeParts],
    [Readable.from(chunks)],
    [await openFile(path, { type: "video/mp4" }), "video/mp4"],
    [await openAsBlob(path, { type: "audio/ogg" }), "audio/ogg"],
  ];
  for (const [body, type] of bodies) {
    const { client, transfers, calls } = await link(t);
    const progress: number[] = [];
    const { id } = await new Producer(client, topic).send(body, { size, on_progress: (done, total) => progress.push(done / total) });
    assert.deepEqual(transfers.toSorted(), ["PUT 1", PART, PART]);
    assert.deepEqual([calls.references[0].references[0].size, calls.references[0].references[0].checksum], [size, checksum]);
    assert.ok(progress.length > 2 && progress.at(-1) === 1 && progress.every((share, i) => i === 0 || share > progress[i - 1]));
    const message = await client.getMessage(topic, id!);
    assert.deepEqual([threeParts.equals(message.body), message.content_type], [true, type]);
  }
});

const curableFaults: Record<string, [Intercept, presigns: number]> = {
  "a break": [disconnect, 1],
  "a flipped bit": [flipBit, 1],
  "a lost response": [loseResponse, 1],
  "a bucket's digest error": [s3Error(400, "BadDigest"), 1],
  "a bucket's timeout": [s3Error(400, "RequestTimeout"), 1],
  "a concurrent write": [s3Error(409, "ConditionalRequestConflict"), 1],
  "an expired URL": [s3Error(403, "AccessDenied"), 2],
  "an expired token": [s3Error(400, "ExpiredToken"), 2],
};

for (const [name, [fault, presigns]] of Object.entries(curableFaults)) {
  test(`after ${name}, a body is sent again, even from a stream`, async (t) => {
    const { client: direct, topic } = await setUp();
    const { client, transfers, calls } = await link(t, (n) => n === 1 && fault);
    const uploaded = await client.upload(topic, Readable.from([onePiece]), { size: onePiece.length });
    assert.deepEqual([transfers, calls.uploads.length], [[WHOLE, WHOLE], presigns]);
    await assertStored(direct, topic, uploaded, onePiece);
  });
}

test("only the failed part is sent again", async (t) => {
  const { client: direct, topic } = await setUp();
  const faults = [flipBit, loseResponse, s3Error(403, "AccessDenied")];
  const { client, transfers } = await link(t, (_, { headers }) => headers["content-length"] === "1" && faults.shift());
  await assertStored(direct, topic, await client.upload(topic, threeParts), threeParts);
  assert.deepEqual(transfers.toSorted(), ["PUT 1", "PUT 1", "PUT 1", "PUT 1", PART, PART]);
});

test("a silent attempt is aborted, and the wait for a response doubles", async (t) => {
  const { topic } = await setUp();
  const timers = holdTimers(100);
  const { client, transfers } = await link(t, (n) => n < 3 && silence, { stall_timeout: 100 });
  const uploaded = client.upload(topic, "a");
  for (const [i, seconds] of [100, 200].entries()) {
    await until(() => transfers.length > i && timers()[0]?.seconds === seconds);
    timers()[0].fire();
  }
  await uploaded;
  assert.deepEqual([transfers.length, timers()], [3, []]);
});

const failLate: Intercept = (...exchange) => (advance(61), s3Error(503, "SlowDown")(...exchange));

test("the retry period restarts with progress, and ends without it", async (t) => {
  const { topic } = await setUp();
  const once = await link(t, (n) => n === 1 && failLate);
  await once.client.upload(topic, "a");
  const always = await link(t, () => failLate);
  await assert.rejects(always.client.upload(topic, "a"), { message: "http_error: status 503 (SlowDown)" });
  assert.deepEqual([once.transfers.length, always.transfers.length], [2, 2]);
});

test("a store that rejects every URL fails the upload", async (t) => {
  const { topic } = await setUp();
  const { client, transfers } = await link(t, () => s3Error(403, "AccessDenied"));
  await assert.rejects(client.upload(topic, "a"), { message: "http_error: status 403 (AccessDenied)" });
  assert.equal(transfers.length, 3);
});

test("an upload that is gone starts once more, unless its source is a stream", async (t) => {
  const { client: direct, topic } = await setUp();
  for (const [body, losses, starts] of [[threeParts, 1, 2], [threeParts, 2, 2], [Readable.from([threeParts]), 1, 1]] as const) {
    let lost = 0;
    const { client, calls } = await link(t, (_, { headers }) => headers["content-length"] === "1" && lost++ < losses && s3Error(404, "NoSuchUpload"));
    const uploaded = client.upload(topic, body, { size: threeParts.length });
    if (losses < starts) await assertStored(direct, topic, await uploaded, threeParts);
    else await assert.rejects(uploaded, /NoSuchUpload/);
    assert.deepEqual(["start", "abort"].map((kind) => kinds(calls).filter((each) => each === kind).length), [starts, losses]);
  }
});

test("a cancelled upload is aborted", async (t) => {
  const { topic } = await setUp();
  const controller = new AbortController();
  const { client, calls } = await link(t, () => () => controller.abort(new Error("no longer needed")));
  await assert.rejects(client.upload(topic, threeParts, { signal: controller.signal }), /no longer needed/);
  assert.equal(kinds(calls).at(-1), "abort");
});

test("a source that changes fails its upload", async (t) => {
  const { topic } = await setUp();
  const [path, bytes] = [await tempFile(t, onePiece), Buffer.from(onePiece)];
  for (const [body, change] of [[await openFile(path), () => appendFile(path, "more")], [bytes, () => (bytes[0] ^= 1)]] as const) {
    const { client } = await link(t, undefined, { api: () => async (_request, _response, forward) => (await change(), forward()) });
    await assert.rejects(client.upload(topic, body), /changed while/);
  }
});

test("a file of more than 4 GiB is never truncated", async (t) => {
  const { topic } = await setUp();
  const path = await tempFile(t, Buffer.alloc(0));
  const size = 2 ** 32 + 10;
  await truncate(path, size); // it is sparse
  const { client, calls } = await link(t, undefined, { api: () => s3Error(402, "Stop") });
  await assert.rejects(client.upload(topic, await openFile(path)), /status 402/);
  const blob = await openAsBlob(path);
  await assert.rejects(new Producer(client, topic).send(blob), blob.size === size ? /status 402/ : /RangeError: .*use openFile/);
  assert.deepEqual(new Set(calls.uploads.map(({ start }) => start.size)), new Set([size]));
});

const reject: Intercept = (_request, response) =>
  response.writeHead(400).end(JSON.stringify({ error: { code: "invalid_argument", message: "bad size" } }));

test("a rejected start is not repeated in another form", async (t) => {
  const { client, calls, transfers } = await link(t, undefined, { api: () => reject });
  await assert.rejects(client.upload("t", threeParts), { code: "invalid_argument" });
  assert.deepEqual([kinds(calls), transfers], [["start"], []]);
});

test("an MD5 is sent once the server has asked for it", async (t) => {
  const { topic } = await setUp();
  const requireMd5 = editResponse((body) => JSON.stringify({ ...JSON.parse(`${body}`), md5_required: true }));
  const { client, calls } = await link(t, undefined, { api: () => requireMd5 });
  for (const body of [onePiece, onePiece, threeParts]) await client.upload(topic, body);
  const sent = calls.uploads.flatMap((call) => call.objects ?? call.sign?.parts ?? []).map((piece) => piece.md5);
  const parts = [0, 8, 16].map((start) => md5(threeParts.subarray(start * MIB, (start + 8) * MIB)));
  assert.deepEqual(sent, [undefined, md5(onePiece), md5(onePiece), ...parts]);
});

test("parts also go through a fetch, in Node.js and with only web APIs", async (t) => {
  const { client: direct, topic } = await setUp();
  const file = await openFile(await tempFile(t, threeParts));
  for (const [options, body] of [[{ fetch }, file], [{ Class: web.Client }, new Blob([threeParts])]] as const) {
    const { client, transfers } = await link(t, (n) => n === 1 && s3Error(503, "SlowDown"), options);
    await assertStored(direct, topic, await client.upload(topic, body), threeParts);
    assert.equal(transfers.length, 4);
  }
});

test("createUpload issues a URL for exactly one body", async () => {
  const { client, topic } = await setUp();
  const upload = await client.createUpload(topic, await digest("right"));
  const put = (body: string) => fetch(upload.url, { method: upload.method, headers: upload.headers, body });
  assert.deepEqual([(await put("wrong")).ok, (await put("right")).ok, upload.expires_at > new Date()], [false, true, true]);
  await assertStored(client, topic, upload, Buffer.from("right"));
});

test("the header content-type wins over the option, and that over a Blob's type", async () => {
  const { client, topic, producer } = await setUp();
  for (const bytes of [Buffer.from("small"), onePiece]) {
    const blob = new Blob([bytes], { type: "a/blob" });
    for (const options of [{}, { content_type: "a/option" }, { content_type: "a/option", headers: { "content-type": "a/header" } }]) {
      await producer.send(blob, options);
    }
  }
  const types = (await collect(read(client, topic))).map((message) => message.content_type);
  assert.equal(types.join(), "a/blob,a/option,a/header,a/blob,a/option,a/header");
});

test("an upload delays only its own key, and finished references share a request", async (t) => {
  const { client: direct, topic } = await setUp();
  const held: (() => void)[] = [];
  const hold: Intercept = (_request, _response, forward) => held.push(forward);
  const { client, calls } = await link(t, (_, { headers }) => headers["content-length"] === `${2 * MIB}` && hold);
  const producer = new Producer(client, topic);
  producer.send(Buffer.alloc(2 * MIB, "1"), { key: "a" });
  const earlyFlush = producer.flush().then(() => "flushed");
  let uploads = 0;
  for (const fill of "23") producer.send(Buffer.alloc(MIB + 1, fill), { key: "a", on_progress: (done, total) => (uploads += Number(done === total)) });
  producer.send("4", { key: "a" });
  await producer.send("b", { key: "b" });
  await producer.send("c");
  await assert.rejects(producer.send("later failure", { ttl: -1 }));
  await until(() => uploads === 2 && held.length === 1);
  assert.equal(await Promise.race([earlyFlush, setImmediate("waiting")]), "waiting");
  held[0]();
  await Promise.all([earlyFlush, producer.flush()]);
  assert.equal((await collect(read(direct, topic))).map(({ body }) => `${body.subarray(0, 1)}`).join(""), "bc1234");
  assert.deepEqual(calls.references.map(({ references }) => references.length), [3]);
});

test("nothing passes an upload if the topic derives keys", async (t) => {
  const { client: direct, topic } = await setUp();
  await direct.updateTopic(topic, { partition_key: "header:customer" });
  const held: (() => void)[] = [];
  const { client } = await link(t, () => (_request, _response, forward) => held.push(forward));
  const getTopic = t.mock.method(client, "getTopic");
  const producer = new Producer(client, topic);
  for (const body of [Buffer.alloc(2 * MIB, "1"), "2"]) producer.send(body, { headers: { customer: "c" } });
  await getTopic.mock.calls[0].result;
  await until(() => held.length === 1);
  held[0]();
  await producer.flush();
  assert.equal((await collect(read(direct, topic))).map(({ body }) => `${body.subarray(0, 1)}`).join(""), "12");
});

test("a producer uploads four bodies at once, and a failed one frees its key", async (t) => {
  const { topic, bodies } = await setUp();
  const held: (() => void)[] = [];
  const { client, calls } = await link(t, (n) => n <= 4 ? (...exchange) => held.push(() => s3Error(402, "Stop")(...exchange)) : s3Error(402, "Stop"));
  const producer = new Producer(client, topic);
  for (let i = 0; i < 6; i++) producer.send(onePiece, { key: "k" });
  producer.send("after the failures", { key: "k" });
  await until(() => held.length === 4);
  assert.equal(calls.uploads.length, 4);
  for (const fail of held) fail();
  await assert.rejects(producer.flush(), /status 402/);
  assert.deepEqual(await bodies(), ["after the failures"]);
});
