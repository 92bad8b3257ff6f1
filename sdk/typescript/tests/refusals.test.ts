// Sends that a topic refuses, and the keys of uploaded bodies.
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { createRequire } from "node:module";
import { dirname, join } from "node:path";
import { test } from "node:test";
import { read } from "spillway-mq";
import { collect, setUp } from "./support.js";

const { keyInBody } = createRequire(createRequire(import.meta.url).resolve("spillway-mq"))("./key-rule.js");
const large = "x".repeat(1 << 20);

test("keys are those of the server", () => {
  const cases = JSON.parse(readFileSync(join(dirname(process.env.CONSUMER_RULES!), "partition-keys.json"), "utf8"));
  for (const { name, rule, body, key } of cases) assert.equal(keyInBody(rule, Buffer.from(body)), key, name);
  assert.equal(keyInBody("$.a", Buffer.from('{"a":"\xff"}', "latin1")), "");
});

test("a large body gets its key from the topic's rule", async () => {
  const { client, topic, producer } = await setUp();
  await client.updateTopic(topic, { partition_key: "$.customer" });
  producer.sendJson({ document: large, customer: 7 });
  producer.sendJson({ customer: 7 });
  producer.sendJson({ document: large, customer: 7 }, { key: "own" });
  producer.sendJson({ document: large });
  await producer.flush();
  assert.deepEqual((await collect(read(client, topic))).map(({ key }) => `${key ?? ""}`).toSorted(), ["", "7", "7", "own"]);
});

test("a refusal comes before the upload", async () => {
  const { client, topic, producer, requests, bodies } = await setUp();
  await client.updateTopic(topic, { partition_key: "$.customer", default_ttl: 60 });
  for (const body of ["small", `${large}x`]) {
    await assert.rejects(producer.send(body, { dedup_id: "d" }), /--dedup-window/);
    await assert.rejects(producer.send(body, { delay: 60 }), /--default-ttl/);
  }
  await assert.rejects(producer.send(new Blob([large, "x"])), /send the key/);
  assert.equal(requests.references, undefined);
  assert.deepEqual(await bodies(), []);
});
