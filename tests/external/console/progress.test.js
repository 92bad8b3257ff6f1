// A subscription's page shows the progress and the end of a sealed topic, and where its failed jobs can go.
import assert from "node:assert/strict";
import { test } from "./support/browser.js";
import { button, confirm, field, link, region, shows, showsFact, view, visit } from "./support/page.js";
import { Server } from "./support/server.js";

const path = "topics/videos/subscriptions/workers";

async function finish(server, count) {
  const receipts = (await server.claim("videos", count)).map((message) => message.receipt);
  assert.equal(receipts.length, count);
  await server.api("POST", `${path}/ack`, { receipts });
}

test("progress: totals, the time left and the announcement", async (t, open) => {
  const server = await Server.start(t);
  for (const name of ["results", "ends", "dead"]) await server.topic(name);
  const workers = { result_topic: "results", result_lookup: 3600, completion_topic: "ends", max_deliveries: 1, dead_letter_topic: "dead" };
  await server.topic("videos", { workers, messages: [..."abcde"] });
  await server.fail("videos", 1, { reason: "no such codec" });

  const page = await open(view(server, path));
  const progress = region(page, "Progress");
  await shows(progress, "Finished 1 of 5. More jobs can be sent");
  await server.api("POST", "topics/videos/seal", {});
  await finish(server, 2);
  await showsFact(progress, "Succeeded", "2");
  await showsFact(progress, "Dead-lettered", "1");
  await showsFact(progress, "Remaining", "2");
  await showsFact(progress, "Time left", "Unknown");
  assert.equal(await progress.getByRole("progressbar").evaluate((bar) => bar.position), 3 / 5);

  await finish(server, 2);
  await shows(progress, "Finished 5 of 5. The topic is sealed");
  await showsFact(progress, "Announced", "(?!Not yet).+");

  await visit(page, `${path}/dead-letters`, "cannot return to it");
  await button(page, "Discard all").waitFor();
  assert.equal(await page.getByRole("button", { name: /^Redrive/ }).count(), 0);

  await visit(page, `${path}/settings`, "Results and completion");
  const settings = region(page, "Results and completion");
  await link(settings, "results").waitFor();
  await link(settings, "ends").waitFor();
  await showsFact(settings, "Lookup by job ID", "For 1h");
});

test("progress: a sealed topic without a completion topic", async (t, open) => {
  const server = await Server.start(t);
  await server.topic("dead");
  await server.topic("videos", { workers: { max_deliveries: 1, dead_letter_topic: "dead" }, messages: [..."abc"] });
  await server.fail("videos", 1, { reason: "no such codec" });

  const page = await open(view(server, path));
  const progress = region(page, "Progress");
  await shows(page, "Pending messages");
  assert.equal(await progress.count(), 0);
  await server.api("POST", "topics/videos/seal", {});
  await shows(progress, "Finished 1 of 3.");
  await finish(server, 2);
  await shows(progress, "Finished 3 of 3. The topic is sealed");

  await visit(page, `${path}/dead-letters`, "cannot return to it");
  const advice = await page.getByText("--to NEW_TOPIC").textContent();
  await server.topic("again");
  await server.shell(advice.replace("NEW_TOPIC", "again"));
  assert.deepEqual(await server.bodies("again"), ["a"]);
});

test("progress: a subscription is created with result and completion topics", async (t, open) => {
  const server = await Server.start(t);
  for (const name of ["videos", "results", "ends"]) await server.topic(name);
  const page = await open(view(server, "topics/videos"));
  await button(page, "Create subscription").first().click();
  await field(page, "Name").fill("workers");
  await field(page, "Result topic").fill("results");
  await field(page, "Completion topic").fill("ends");
  await shows(page.getByRole("dialog"), "--result-topic results --completion-topic ends");
  await confirm(page, "Create subscription");
  const { config } = await server.api("GET", path);
  assert.deepEqual([config.result_topic, config.completion_topic], ["results", "ends"]);
});
