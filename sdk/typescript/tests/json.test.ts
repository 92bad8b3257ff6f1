// Values that JSON would silently empty or change are refused wherever the application's values are encoded.
import assert from "node:assert/strict";
import { Readable } from "node:stream";
import { test } from "node:test";
import { runInNewContext } from "node:vm";
import { Client, openFile, Producer, Result } from "spillway-mq";
import { makeMessage, runHandler } from "spillway-mq/testing";

const SECRET = "hunter2";

class Order {
  constructor(readonly id: unknown) {}
}

class Wallet {
  readonly #secret = SECRET;

  get secret(): string {
    return this.#secret;
  }
}

const LOST: [unknown, string][] = [
  [new Set([SECRET]), "an instance of Set"],
  [Object.assign(new Map([[SECRET, 1]]), { label: "a" }), "an instance of Map"],
  [new WeakMap(), "an instance of WeakMap"],
  [runInNewContext("new Set([1])"), "an instance of Set"],
  [Promise.resolve(SECRET), "an instance of Promise"],
  [new Blob([SECRET]), "an instance of Blob"],
  [await openFile(process.execPath), "an instance of LocalFile"],
  [Readable.from([SECRET]), "an instance of Readable"],
  [Object.assign(new RangeError(SECRET), { code: "a" }), "an instance of RangeError"],
  [/hunter2/, "an instance of RegExp"],
  [Uint8Array.of(1), "an instance of Uint8Array"],
  [new ArrayBuffer(1), "an instance of ArrayBuffer"],
  [new URLSearchParams({ a: SECRET }), "an instance of URLSearchParams"],
  [new Wallet(), "an instance of Wallet"],
  [(function* () { yield SECRET; })(), "an instance of Generator"],
  [NaN, "a number that is not finite"],
  [-Infinity, "a number that is not finite"],
  [Object(NaN), "an instance of Number"],
  [new Date(NaN), "an invalid Date"],
  [() => SECRET, "a function"],
  [Symbol(SECRET), "a symbol"],
  [1n, "a bigint"],
  [{ toJSON: () => new Set() }, "an instance of Set"],
];

test("the error says what would be lost and where, and quotes nothing of it", () => {
  for (const [value, what] of LOST) {
    assert.throws(() => Result.json(value), new TypeError(`JSON cannot represent ${what}`));
    const nested = { a: [0, new Order({ "b c": value })] };
    assert.throws(() => Result.json(nested), new TypeError(`JSON cannot represent ${what} at a[1].id["b c"]`));
  }
  const circular: unknown[] = [];
  circular.push({ parent: circular });
  assert.throws(() => Result.json(circular), /a circular reference at \[0\]\.parent$/);
});

test("what JSON keeps is encoded as by JSON.stringify", () => {
  const shared = { a: 1 };
  const kept = [
    null, 0, "", false, {}, [], [shared, shared], { a: undefined }, [undefined], Object.create(null), runInNewContext("({ a: [{}] })"),
    new Order(7), new Order(undefined), new Date(0), new URL("http://127.0.0.1/"), Buffer.from("a"), Object("a"), Object(1),
    Object.assign(new Set([1]), { toJSON: () => [1] }), { toJSON: (name: string) => name }, { [Symbol.toStringTag]: "Row", a: 1 },
  ];
  for (const value of kept) assert.equal(Result.json({ value }).body, JSON.stringify({ value }));
});

test("every call that encodes a value refuses it, and sends nothing", async () => {
  const paths: string[] = [];
  const fetch = async (url: string): Promise<Response> => {
    paths.push(new URL(url).pathname);
    return Response.json({ name: "q", subscription: "s" });
  };
  const client = new Client("http://127.0.0.1", { fetch });
  const queue = await client.jobQueue("q");
  const value = { a: { b: NaN } };
  const calls = [
    () => new Producer(client, "t").sendJson(value),
    () => queue.submitJson(value),
    () => client.reportProgress({ topic: "t", subscription: "s", receipt: "r" }, value),
    () => client.call("POST", "/", value),
    () => client.updateTopic("t", { ...value, if_modified_at: new Date() }),
    () => makeMessage({ json: value }),
    () => makeMessage({ last_progress: value }),
    () => makeMessage().progress(value),
  ];
  for (const call of calls) await assert.rejects(async () => call(), /^TypeError: JSON cannot represent a number that is not finite at a\.b$/);
  assert.deepEqual(paths, ["/v1/topics/q/job-queue/open"]);
  const { action, reason } = await runHandler(() => value, makeMessage(), { job_queue: true });
  assert.equal(action, "dead_letter");
  assert.match(reason!, /a number that is not finite at a\.b,/);
});
