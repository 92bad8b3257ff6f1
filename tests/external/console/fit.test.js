// With realistic data, tables fit a window of 1,280 pixels, and settings are shown exactly.
import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { screenshot, test } from "./support/browser.js";
import { region, rows, shows, showsFact, view, visit } from "./support/page.js";
import { eventually, Server } from "./support/server.js";

const pod = "invoice-renderer-7d9f6c5b8d-x2kqp.billing-production:1";
const reason = `ConnectionError: HTTPSConnectionPool(host='ledger.billing-production.svc.cluster.local', port=443): ${"Max retries exceeded. ".repeat(7)}`;

test("fit: with UUIDs, pod names and long errors, no table scrolls sideways", async (t, open) => {
  const server = await Server.start(t);
  const message = (more) => ({ key: randomUUID(), body: JSON.stringify({ invoice: randomUUID(), lines: 12 }), ...more });
  const [topic, queue] = ["billing.invoices.finalized", "billing.invoices.rendering"];
  await server.topic("billing.invoices.dead-letters");
  await server.topic(topic, {
    config: { delays: "allowed", dedup_window: 60 },
    workers: { max_deliveries: 5, dead_letter_topic: "billing.invoices.dead-letters" },
  });
  await server.shell(`spillway job-queue create ${queue}`);
  const held = {};
  for (const name of [topic, queue]) {
    await server.produce(name, [message(), message(), message(), message(), message(), message()]);
    await server.fail(name, 2, { dead_letter: true, reason });
    await server.fail(name, 2, { delay: 3600, reason });
    [held[name]] = await server.claim(name, 2, pod);
  }
  const [delayed] = await server.produce(topic, [message({ delay: 600, dedup_id: randomUUID() })]);
  const [letter] = (await server.api("GET", "topics/billing.invoices.dead-letters/messages")).messages;

  const page = await open(view(server));
  assert.equal(page.viewportSize().width, 1280);
  const workers = `topics/${topic}/subscriptions/workers`;
  const tooWide = [];
  for (const [name, path, text] of [
    ["overview", "", "Counts are up to"],
    ["pending", workers, "Last failure"],
    ["dead letters", `${workers}/dead-letters`, "Showing 2 messages"],
    ["a dead letter", `${workers}/dead-letters?id=${letter.id}`, "Headers"],
    ["a delayed message", `${workers}/delayed?id=${delayed}`, "Cancel message"],
    ["running jobs", `job-queues/${queue}`, held[queue].key],
    ["a running job", `job-queues/${queue}?id=${held[queue].id}`, "Cancel job"],
    ["retrying jobs", `job-queues/${queue}?state=waiting`, "Next attempt"],
  ]) {
    await visit(page, path, text);
    await screenshot(page, `fit ${name}`);
    if (await page.locator(".table").evaluateAll((all) => all.some((each) => each.scrollWidth > each.clientWidth))) tooWide.push(name);
  }
  assert.deepEqual(tooWide, []);

  await visit(page, workers, "Last failure");
  for (const text of [held[topic].key, pod, reason]) await rows(page, "Pending messages").getByTitle(text.trim()).first().waitFor();
});

test("fit: settings are exact, in the units of the flags", async (t, open) => {
  const server = await Server.start(t);
  const flags = "--retention-age 25h30m --retention-bytes 100GB --compaction latest_per_key --tombstone-grace 36h1s --compact-unread";
  await server.shell(`spillway topic create orders ${flags} --max-message-bytes 1500`);
  await server.shell("spillway subscription create orders workers --visibility-timeout 1h0m30s --backoff 1.5s,90s");
  await server.api("PUT", "topics/orders/schedules/report", { interval: 88_200, message: { key: "k", body: "report" } });
  const page = await open(view(server, "topics/orders/settings"));
  const facts = {
    "Maximum age": "25h30m",
    "Maximum size": "100GB",
    "Tombstone grace": "36h0m1s",
    "Compact unread messages": "Yes",
    "Maximum body size": "1500B",
  };
  for (const [label, value] of Object.entries(facts)) await showsFact(page, label, value);
  await visit(page, "topics/orders/schedules", "Every 24h30m");
  await visit(page, "topics/orders/subscriptions/workers/settings", "1h0m30s");
  await shows(region(page, "Failures"), "1.5s, 1m30s");
});

test("fit: the busiest segment comes first, even at a low rate", async (t, open) => {
  const server = await Server.start(t);
  await server.topic("clicks", { config: { scaling: { min_segments: 12 } } });
  const last = (await server.api("GET", "topics/clicks/segments")).segments.find(({ range }) => range.hi === 65_536).id;
  const keys = Array.from({ length: 200 }, (_, i) => `user-${i}`);
  const ids = await server.produce(
    "clicks",
    keys.map((key) => ({ key, body: "click" })),
  );
  const key = keys[ids.findIndex((id) => id.startsWith(last))];
  const page = await open(view(server, "topics/clicks"));
  await shows(page, "Busiest 8 of 12 open segments");
  await eventually(async () => {
    await server.produce("clicks", Array(4).fill({ key, body: "click" }));
    assert.match(await rows(page, "Open segments").first().textContent(), new RegExp(last));
  });
});
