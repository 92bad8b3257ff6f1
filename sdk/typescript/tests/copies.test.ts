// Copies of one process, as a platform restores them from a snapshot, never have their sends taken for each other's retries.
import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { Client, Producer } from "spillway-mq";
import { advance } from "./clock.js";
import { endpoint, setUp, token } from "./support.js";

/** Makes the random generator repeat one byte, as if each copy had the same state, and returns a function that changes the byte. */
function fixGenerator(t: TestContext): (byte: number) => void {
  let current = 0;
  crypto.getRandomValues = ((bytes: Uint8Array) => bytes.fill(current)) as never; // t.mock would record every call
  t.after(() => Reflect.deleteProperty(crypto, "getRandomValues"));
  return (byte) => void (current = byte);
}

/** Returns producers with the state of one that has sent "before". With the same generator and clock, each repeats the same request. */
async function restoreCopies(t: TestContext, count: number) {
  const context = await setUp();
  const setByte = fixGenerator(t);
  const date = t.mock.method(Date, "now", () => 0);
  const copies = Array.from({ length: count }, () => new Producer(context.client, context.topic));
  for (const copy of copies) await copy.send("before");
  date.mock.restore();
  assert.deepEqual(await context.bodies(), ["before"]);
  return { ...context, copies, setByte };
}

test("a producer draws its ID at its first send", async (t) => {
  const { producer, requests } = await setUp();
  fixGenerator(t)(0);
  await producer.send("a");
  assert.match(requests.messages[0].producer.id, /A{18}$/);
});

test("copies that had sent before the snapshot store their own messages, even with the same random bytes", async (t) => {
  const { copies, bodies } = await restoreCopies(t, 3);
  const ids = new Set();
  for (const [i, copy] of copies.entries()) {
    advance(0.001); // only the time tells the copies apart
    ids.add((await copy.send(`${i}`)).id);
  }
  assert.deepEqual([await bodies(), ids.size], [["before", "0", "1", "2"], 3]);
});

test("the copy that is behind takes a new ID, and keeps the order of its messages", async (t) => {
  const { copies: [ahead, behind], setByte, bodies, requests } = await restoreCopies(t, 2);
  setByte(9);
  await ahead.send("ahead");
  setByte(1);
  for (const body of "ab") behind.send(body, { key: "k" });
  for (let i = 0; i < 100; i++) await Promise.resolve(); // the batch leaves, but no response can arrive
  behind.send("c", { key: "k" });
  await behind.flush();
  assert.deepEqual(await bodies(), ["before", "ahead", "a", "b", "c"]);
  const [first, refused, repeated] = requests.messages.slice(2);
  assert.deepEqual([refused.producer.id === first.producer.id, repeated.producer.id === first.producer.id], [true, false]);
  assert.deepEqual([refused.messages.length, repeated.messages.length], [2, 3]);
});

/** Answers the requests of a producer's second batch with `responses`, and all others with success. `sent` has the bodies of each request. */
async function scripted(...responses: (object[] | Error | Response)[]) {
  const sent: string[] = [];
  const fetch = async (_url: string, init: RequestInit): Promise<Response> => {
    const { messages } = JSON.parse(init.body as string) as { messages: { body_base64: string }[] };
    const response = sent.push(messages.map(({ body_base64 }) => atob(body_base64)).join("")) > 1 ? responses.shift() : undefined;
    if (response instanceof Error) throw response;
    return response instanceof Response ? response : Response.json({ results: response ?? messages.map(() => ({ id: "new" })) });
  };
  const producer = new Producer(new Client("http://127.0.0.1", { fetch, on_warning: () => {} }), "t");
  await producer.send("0");
  const outcomes = await Promise.all(["a", "b", "c"].map((body) => producer.send(body).then(({ id }) => id, ({ code }) => code)));
  return { sent: sent.slice(1), outcomes };
}

const REFUSED = { error: { code: "sequence_out_of_order", message: "older" } };
const retryable = (code: string): object => ({ error: { code, message: "later", retryable: true } });

test("a refused message is sent again only if no earlier attempt can have stored it", async () => {
  assert.deepEqual(await scripted(new Error("lost"), [REFUSED, REFUSED, { id: "old" }]), {
    sent: ["abc", "abc"],
    outcomes: ["outcome_unknown", "outcome_unknown", "old"],
  });
  const mixed = [{ id: "old" }, retryable("outcome_unknown"), retryable("throttled")];
  for (const refusal of [[REFUSED, REFUSED, REFUSED], Response.json(REFUSED, { status: 409 })]) {
    assert.deepEqual(await scripted(mixed, refusal), { sent: ["abc", "abc", "c"], outcomes: ["old", "outcome_unknown", "new"] });
  }
});

test("a refusal under a new ID fails the message", async () => {
  assert.deepEqual(await scripted([{ id: "old" }, { id: "old" }, REFUSED], [REFUSED]), {
    sent: ["abc", "c"],
    outcomes: ["old", "old", "sequence_out_of_order"],
  });
});

test("a producer takes a new ID before its sequence exceeds the exact integers", async (t) => {
  fixGenerator(t)(255); // each step is almost 2^40
  // A new Response for each of the many sends would take seconds.
  const response = { ok: true, status: 200, headers: new Headers(), text: async () => '{"results": [{"id": "a"}]}' } as Response;
  const producers: { id: string; sequence: number }[] = [];
  const fetch = async (_url: string, init: RequestInit): Promise<Response> => {
    producers.push(JSON.parse(init.body as string).producer);
    return response;
  };
  const producer = new Producer(new Client(endpoint, { token, fetch }), "t");
  for (let i = 0; i < 8300; i++) await producer.send("a");
  assert.equal(new Set(producers.map(({ id }) => id)).size, 2);
  assert.ok(producers.every(({ sequence }) => Number.isSafeInteger(sequence)));
});
