// Takes the README's picture of a real server under load. This takes minutes, because some problems need time to appear.
// With the font Inter installed, run: SPILLWAY_BINARY=/path/to/spillway node picture.js
import { setTimeout as sleep } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { runAll, test } from "./support/browser.js";
import { view } from "./support/page.js";
import { Server } from "./support/server.js";

const batch = (count) => Array(count).fill("{}");

test("picture", async (t, open) => {
  const server = await Server.start(t);
  async function work(topic, produced, finished) {
    await server.produce(topic, batch(produced));
    const receipts = (await server.claim(topic, finished)).map((message) => message.receipt);
    await server.api("POST", `topics/${topic}/subscriptions/workers/ack`, { receipts });
  }

  await server.topic("unsent");
  await server.topic("mail", { workers: { max_deliveries: 5, dead_letter_topic: "unsent" } });
  // A short max_latency saves waiting for the default.
  const hurried = { max_latency: 60 };
  await server.topic("orders", { workers: { ordering: "key", ...hurried }, messages: Array(12).fill({ key: "customer-7", body: "{}" }) });
  for (const delay of [0, 0, 0, 3600]) await server.fail("orders", 1, { delay, reason: "KeyError: 'email'" });
  for (const name of ["clicks", "payments", "thumbnails"]) await server.topic(name, { workers: hurried });
  await server.topic("nightly-export", { workers: { max_latency: 86_400 }, messages: batch(406) });
  await server.topic("reports", { messages: batch(214) });
  await server.api("PUT", "topics/reports/subscriptions/sqs", {});
  await server.shell("spillway pause reports sqs");

  const page = await open(view(server), { viewport: { width: 1280, height: 800 } });
  const fallingBehind = page.locator(".badge.error", { hasText: "Falling behind" });
  for (let round = 0; round < 120 || !(await fallingBehind.isVisible()); round++) {
    await work("mail", 5, 5);
    await server.produce("mail", batch(1));
    await server.fail("mail", 1, { dead_letter: true, reason: "SMTP 535: authentication failed" });
    const clicks = Math.round(75 + 20 * Math.sin(round / 9));
    await Promise.all([
      work("clicks", clicks, clicks),
      work("orders", 12, 12),
      work("payments", 9, 9),
      work("thumbnails", 40, 8),
      sleep(1000),
    ]);
  }
  await page.screenshot({ path: fileURLToPath(new URL("../../../docs/console.png", import.meta.url)), fullPage: true });
});
await runAll();
