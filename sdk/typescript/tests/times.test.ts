// Every time in a request takes a Date.
import assert from "node:assert/strict";
import { test } from "node:test";
import { Client, Producer, read } from "spillway-mq";
import { endpoint, token } from "./support.js";

const client = new Client(endpoint, { token });

type TimeName = `${string}_at` | "at" | "before" | "from" | "since" | "start" | "until";
/** The names of the fields of T, at any depth, that are times but take no Date. */
type WithoutDate<T> = unknown extends T ? never : T extends Opaque ? never : T extends object ? FieldsWithoutDate<T> : never;
type FieldsWithoutDate<T, K = keyof T> = K extends keyof T ? (K extends TimeName ? (Date extends T[K] ? never : K) : WithoutDate<T[K]>) : never;
type Opaque = Date | Uint8Array | Blob | AsyncIterable<unknown> | readonly unknown[] | Function;
type Arguments<T> = T extends (...args: infer A) => unknown ? A[number] : never;
type None<T extends never> = T;
/** Does not compile if a call gains such a field. */
export type EveryTimeTakesADate = None<WithoutDate<Arguments<Client[keyof Client] | Producer["send"]> | Parameters<typeof read>[2]>>;

const calls: Record<string, (topic: string, time: Date) => Promise<unknown>> = {
  "updateTopic if_modified_at": (topic, if_modified_at) => client.updateTopic(topic, { if_modified_at, default_ttl: 60 }),
  "truncateTopic before": (topic, before) => client.truncateTopic(topic, before),
  "forkTopic at": (topic, at) => client.forkTopic(topic, `${topic}-fork`, { at }),
  "createSubscription start": (topic, start) => client.createSubscription(topic, "new", { start }),
  "seek to": (topic, to) => client.seek(topic, "s", to),
  "read start": (topic, start) => read(client, topic, { start }).next(),
  "peek from": (topic, from) => client.peek(topic, { from }).next(),
  "startRedrive from": (topic, from) => client.startRedrive(topic, { discard: true, filter: { from } }),
  "startRedrive until": (topic, until) => client.startRedrive(topic, { discard: true, filter: { until } }),
  "replaceNamed deliver_at": (topic, deliver_at) => client.replaceNamed(topic, "n", "a", { deliver_at }),
  "send deliver_at": async (topic, deliver_at) => new Producer(client, topic).send("a", { deliver_at }),
};

test("a seek passes unfinished messages only with skip_unfinished", async () => {
  const topic = crypto.randomUUID();
  await client.createTopic(topic);
  await client.createSubscription(topic, "s");
  await new Producer(client, topic).send("a");
  await assert.rejects(client.seek(topic, "s", 1), { code: "unfinished_messages" });
  await client.seek(topic, "s", 1, { skip_unfinished: true });
  assert.equal((await client.getSubscription(topic, "s")).status?.ready, 0);
});

for (const [name, call] of Object.entries(calls)) {
  test(`${name} takes a Date, unless it is invalid`, async () => {
    const topic = crypto.randomUUID();
    await client.createTopic(topic);
    await client.createSubscription(topic, "s");
    const field = name.split(" ")[1];
    await assert.rejects(call(topic, new Date(NaN)), new RegExp(`TypeError: (${field} must be a valid Date|.* invalid Date at \\S*${field})$`));
    await call(topic, new Date((await client.getTopic(topic)).modified_at));
  });
}
