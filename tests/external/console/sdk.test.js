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

test("a bundle of the SDK produces and consumes from another origin", async (t, open) => {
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
  const received = await page.evaluate(produceAndConsume, { url: server.url, token: server.token });
  assert.deepEqual(received, [{ item: "crème" }, [255, 0], { byReference: true, length: 33 << 20, last: 7 }, true]);
});
