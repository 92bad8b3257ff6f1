// The TypeScript SDK in a browser bundle.
import assert from "node:assert/strict";
import { createRequire } from "node:module";
import { fileURLToPath } from "node:url";
import { listen, test } from "./support/browser.js";
import { Server } from "./support/server.js";

const esbuild = createRequire(new URL("../../../console/", import.meta.url))("esbuild");
/** Where the SDK's dependencies are installed. */
const nodePaths = [fileURLToPath(new URL("node_modules", import.meta.url))];

/** Runs in the page. The large body exceeds what a response holds, so it travels by reference in both directions. */
async function produceAndConsume({ url, token }) {
  const { Client, Consumer, NotFoundError, Producer } = await import("/sdk.js");
  const client = new Client(url, { token });
  await client.createTopic("orders");
  await client.createSubscription("orders", "billing", { ordering: "key" });
  const large = new Uint8Array(33 << 20).fill(7);
  const producer = new Producer(client, "orders");
  producer.sendJson({ item: "crème" }, { key: "k" });
  producer.send(Uint8Array.of(255, 0), { key: "k" });
  producer.send(new Blob([large]).stream(), { key: "k", size: large.length });
  await producer.flush();
  await client.call("POST", "/v1/topics/orders/seal");

  const received = [];
  const readers = [
    (message) => message.json(),
    (message) => [...message.body],
    async (message) => {
      const byReference = !Object.keys(message).includes("body");
      const bytes = new Uint8Array(await new Response(message.stream()).arrayBuffer());
      return { byReference, length: bytes.length, last: bytes.at(-1) };
    },
  ];
  const handler = async (message) => received.push(await readers[received.length](message));
  const consumer = new Consumer(client, "orders", "billing", { handler, wait: 0.1, download: false, warn: console.error });
  await consumer.run();
  return [...received, await client.getTopic("missing").catch((error) => error instanceof NotFoundError)];
}

/** Runs a function in a page that has a bundle of the SDK, against a server of another origin. */
async function runInPage(t, open, program) {
  const entry = fileURLToPath(new URL("../../../sdk/typescript/src/index.ts", import.meta.url));
  const options = { bundle: true, platform: "browser", format: "esm", write: false, nodePaths };
  const { outputFiles } = await esbuild.build({ entryPoints: [entry], ...options });
  const port = await listen(t, (request, response) => {
    const isScript = request.url === "/sdk.js";
    response.setHeader("Content-Type", isScript ? "text/javascript" : "text/html");
    response.end(isScript ? outputFiles[0].text : "<!doctype html><title>SDK</title>");
  });
  const origin = `http://127.0.0.1:${port}`;
  const server = await Server.start(t, { tokens: true, settings: { "cors-origin": [origin] } });
  const page = await open(origin, { mayRequest: server.url });
  return page.evaluate(program, { url: server.url, token: server.token });
}

test("a bundle of the SDK produces and consumes from another origin", async (t, open) => {
  const received = await runInPage(t, open, produceAndConsume);
  assert.deepEqual(received, [{ item: "crème" }, [255, 0], { byReference: true, length: 33 << 20, last: 7 }, true]);
});

/** Runs in the page. The worker shows that the server's features are visible to another origin. */
async function runJob({ url, token }) {
  const { Client } = await import("/sdk.js");
  const queue = await new Client(url, { token }).jobQueue("videos");
  const job = await queue.submit(new Blob([new Uint8Array(2 << 20)]), { key: "customer-7" });
  const { phase, key } = await job.status();
  const worker = queue.worker(({ body }) => body, { wait: 0.1, warn: console.error });
  const running = worker.run();
  const result = await job.result();
  worker.stop();
  await running;
  const { size } = await (await fetch(await result.url())).blob();
  return { phase, key, size, cancel: await job.cancel() };
}

test("a page submits a job, and gets its status and the URL of its result", async (t, open) => {
  const expected = { phase: "queued", key: "customer-7", size: 2 << 20, cancel: { cancelled: false, state: "succeeded" } };
  assert.deepEqual(await runInPage(t, open, runJob), expected);
});
