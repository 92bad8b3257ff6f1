// A subscription shows who polls it, and who holds its messages.
import assert from "node:assert/strict";
import { listen, screenshot, test } from "./support/browser.js";
import { button, region, rows, shows, table, view } from "./support/page.js";
import { eventually, Server } from "./support/server.js";

const workers = "topics/orders/subscriptions/workers";

test("consumers: holders and idle pollers are listed, also after a restart", async (t, open) => {
  const server = await Server.start(t);
  await server.topic("orders", { workers: {}, messages: ["a", "b"] });
  await server.claim("orders", 2, "<b>holder</b>");
  for (let i = 10; i < 21; i++) await server.claim("orders", 1, `idle:${i}`);
  await server.stop();
  await server.resume();

  const page = await open(view(server, workers));
  await button(page, "Show 2 more").click();
  await shows(table(page, "Consumers"), "idle:20");
  const [name, , inFlight] = await rows(page, "Consumers").first().getByRole("cell").allTextContents();
  assert.deepEqual([name, inFlight], ["<b>holder</b>", "2"]);
  await shows(table(page, "Pending messages"), "<b>holder</b>");
});

test("consumers: a silent one is marked", async (t, open) => {
  const server = await Server.start(t);
  await server.topic("orders", { workers: {}, messages: ["a", "b", "c"] });
  await server.claim("orders", 2, "billing-7d9f6c5b8-x2kqp:1");
  await server.claim("orders", 1, "web-2:4182");
  // Real silence takes minutes. Package diagnose tests the rule on a simulated clock.
  const json = await server.api("GET", workers);
  json.status.consumers[0].silent = true;
  json.status.problems = [{ code: "consumer_silent", severity: "info", cause: "It holds 2 messages.", action: "Restart it." }];
  const page = await open(view(server, workers), {
    prepare: (blank) => blank.route(`**/v1/${workers}`, (route) => route.fulfill({ json })),
  });
  await shows(region(page, "Diagnosis"), "Silent consumer");
  await shows(table(page, "Pending messages"), "web-2:4182");
  assert.match(await rows(page, "Consumers").filter({ hasText: "Silent" }).innerText(), /^billing/);
  await screenshot(page, "consumers light");
  await page.emulateMedia({ colorScheme: "dark" });
  await page.setViewportSize({ width: 390, height: 800 });
  await screenshot(page, "consumers dark phone");
});

test("consumers: SQS clients and triggers get fitting names", async (t) => {
  const server = await Server.start(t);
  const holders = async (path) => (await server.api("GET", path)).status.consumers.map((each) => [each.name, each.in_flight]);
  await server.topic("orders", { workers: {}, messages: ["a"] });
  await server.api("PUT", "topics/orders/subscriptions/sqs", {});
  const headers = { "Content-Type": "application/x-amz-json-1.0", "X-Amz-Target": "AmazonSQS.ReceiveMessage" };
  const body = JSON.stringify({ QueueUrl: `${server.url}/000000000000/orders` });
  assert((await fetch(server.url, { method: "POST", headers, body })).ok);
  assert.deepEqual(await holders("topics/orders/subscriptions/sqs"), [["127.0.0.1", 1]]);

  const calls = [];
  const port = await listen(t, (_, response) => calls.push(response));
  await server.api("PUT", `${workers}/trigger`, { webhook: { url: `http://127.0.0.1:${port}/`, secret: `whsec_${"test".repeat(8)}` } });
  await eventually(() => assert.equal(calls.length, 1));
  assert.deepEqual(await holders(workers), [["trigger:webhook", 1]]);
  calls[0].end();
});
