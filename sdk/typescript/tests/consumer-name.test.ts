// The name under which a client appears in a subscription's status.
import assert from "node:assert/strict";
import { hostname } from "node:os";
import { test } from "node:test";
import { Client, type Consumer } from "spillway-mq";
import { endpoint, proxy, setUp, token } from "./support.js";

for (const consumer_name of [undefined, "billing-1"]) {
  test(`claims and acks carry the consumer name ${consumer_name ?? "of the process"}`, async (t) => {
    const { producer, consumer } = await setUp();
    await producer.send("a");
    const names = new Set<unknown>();
    const url = await proxy(t, (request, _response, forward) => {
      if (request.method === "POST") names.add(request.headers["spillway-consumer"]);
      return forward();
    });
    const worker: Consumer = consumer({ handler: () => void worker.stop() }, new Client(url, { token, consumer_name }));
    await worker.run();
    assert.deepEqual([...names], [consumer_name ?? `${hostname()}:${process.pid}`]);
  });
}

test("an invalid consumer name is rejected", () => {
  for (const consumer_name of ["", "a b", "a".repeat(129)]) assert.throws(() => new Client(endpoint, { consumer_name }), /consumer_name/);
});
