// A subscription that loses messages, fails them or falls behind is not shown as healthy.
import assert from "node:assert/strict";
import { readFile, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { screenshot, test } from "./support/browser.js";
import { button, confirm, link, region, rows, shows, table, view, visit } from "./support/page.js";
import { eventually, Server, tokens } from "./support/server.js";

const workers = (topic) => `topics/${topic}/subscriptions/workers`;
const jobs = (count, key) => Array.from({ length: count }, () => ({ key, body: "job" }));

async function failJobs(server, count) {
  await server.topic("dead");
  await server.topic("failing", { workers: { max_deliveries: 1, dead_letter_topic: "dead" }, messages: jobs(count) });
  await server.fail("failing", count, { reason: "card declined" });
}

async function screenshots(page, name) {
  await screenshot(page, `${name} light`);
  await page.emulateMedia({ colorScheme: "dark" });
  await page.setViewportSize({ width: 390, height: 800 });
  await screenshot(page, `${name} dark phone`);
  await page.emulateMedia({ colorScheme: "light" });
  await page.setViewportSize({ width: 1280, height: 720 });
}

async function dismiss(page) {
  await button(page, "Dismiss").click();
  await confirm(page, "Dismiss");
  await shows(page, "No problems found.");
}

test("problems: dead letters are shown on their source until they are dismissed", async (t, open) => {
  const server = await Server.start(t);
  await failJobs(server, 3);
  const page = await open(view(server, workers("failing")), {});
  await shows(region(page, "Diagnosis"), "card declined");
  await screenshots(page, "dead letters");
  await dismiss(page);
  await failJobs(server, 1);
  await shows(page, "1 message failed");
  await link(page, "Inspect the failed messages").click();
  await page.waitForURL(/dead-letters$/);
  await assert.rejects(server.shell("spillway subscription dismiss failing workers paused"), /must be dropped, dead_letters/);
  await server.shell("spillway subscription dismiss failing workers dead_letters");
  assert.equal((await server.status("failing")).problems, undefined);
});

test("problems: the monitor right does not see the reason of dead letters", async (t) => {
  const server = await Server.start(t, { tokens: true });
  await failJobs(server, 1);
  server.token = tokens.monitor;
  const [problem] = (await server.status("failing")).problems;
  assert.equal(problem.code, "dead_letters");
  assert.doesNotMatch(JSON.stringify(problem), /declined/);
});

test("problems: an explanation is shown, but neither looks nor counts like a problem", async (t, open) => {
  const server = await Server.start(t);
  await server.topic("retrying", { workers: {}, messages: jobs(1) });
  await server.fail("retrying", 1, { delay: 3600 });
  await failJobs(server, 1);
  await server.api("PUT", "topics/dead/subscriptions/redrive", {});
  await server.shell("spillway pause failing workers");

  const page = await open(view(server), {});
  const listed = rows(page, "Topics and queues");
  const badges = (row) => row.locator(".badge").evaluateAll((all) => all.map((badge) => `${badge.textContent}: ${badge.classList[1]}`));
  await eventually(async () => {
    assert.deepEqual(await badges(listed.first()), ["Dead letters: warning", "Paused: neutral"]);
    assert.deepEqual(await badges(listed.filter({ hasText: "retrying" })), ["In backoff: neutral"]);
  });
  assert.equal(await listed.locator(".warning, .error").count(), 1, "one incident is one row");
  assert.match(await page.locator(".stats").innerText(), /With problems\s+1\s+of 3 subscriptions/);

  await visit(page, workers("retrying"), "If this is unexpected:");
  assert.equal(await page.getByText("No problems found.").count(), 0);
  assert.equal(await region(page, "Diagnosis").locator(".callout.warning, .callout.error").count(), 0);
  await screenshots(page, "explanation");
});

test("problems: an empty backlog is explained by a late start", async (t, open) => {
  const server = await Server.start(t);
  await server.topic("late", { messages: jobs(1) });
  await server.api("PUT", "topics/late/subscriptions/workers", { start: "latest" });
  const page = await open(view(server, workers("late")), {});
  await shows(region(page, "Diagnosis"), "before the start were not delivered");
  assert.equal(await page.getByText("All messages are finished.").count(), 0);
  await visit(page, `${workers("late")}/settings`, "Latest (messages sent after its creation)");
});

async function heldMessage(t, open) {
  const server = await Server.start(t);
  const [id] = await server.topic("hung", { workers: { max_latency: 5 }, messages: jobs(1) });
  await server.claim("hung", 1);
  const page = await open(view(server, workers("hung")), {});
  await shows(region(page, "Diagnosis").locator(".callout.error"), "Message held");
  await shows(region(page, "Diagnosis"), "What to do:");
  await shows(table(page, "Pending messages"), "In flight for");
  await shows(rows(page, "Pending messages"), /^(\d+m )?\d+s$/);
  assert.equal(await page.getByText("No problems found.").count(), 0);
  await screenshots(page, "message held");
  await visit(page, `topics/hung/messages?id=${id}`, /for (\d+m )?\d+s, 1 attempt/);
}
test("problems: a message that is held for too long is an error, and shows its time in flight", heldMessage, { slow: true });

/** These problems take a minute to appear, so they share a server. */
async function slowProblems(t, open) {
  const server = await Server.start(t);
  await server.topic("lost", { config: { retention: { age: 60 } }, workers: {}, messages: jobs(100) });
  await server.topic("held", { workers: { ordering: "key" }, messages: jobs(20, "customer-7") });
  await server.claim("held", 1);
  await server.topic("slow", { workers: {}, messages: jobs(500) });
  const workSlowly = async () => {
    await server.produce("slow", jobs(10));
    await server.api("POST", `${workers("slow")}/ack`, { receipts: [(await server.claim("slow", 1))[0].receipt] });
    await sleep(1000);
    return (await server.status("slow")).problems?.[0].cause ?? "";
  };
  for (const end = Date.now() + 60_000; Date.now() < end;) await workSlowly();
  const rates = /arrived at .* per second and were finished at .* per second/;
  await eventually(async () => assert.match(await workSlowly(), rates));

  const page = await open(view(server), {});
  for (const title of ["Messages lost", "Falling behind", "Key held"]) await shows(page.getByRole("table"), title);
  await workSlowly();
  await visit(page, workers("slow"), rates);
  await screenshots(page, "falling behind");
  await visit(page, workers("held"), "holds back 19 later messages of its key");
  await screenshots(page, "key held");
  assert.match(await server.shell((await server.status("held")).problems[0].command), /in.flight/i);
  await visit(page, workers("lost"), "Retention has dropped 100 messages");
  await screenshots(page, "dropped");
  await dismiss(page);
}
test("problems: lost messages, a held key and a slow consumer", slowProblems, { slow: true });

test("problems: a topic's own problems have a row, and are explained on its page", async (t, open) => {
  const server = await Server.start(t);
  await server.topic("log", { messages: jobs(1) });
  await server.shell("spillway read log --group index");
  await server.shell("seq 3 | spillway produce log --ttl 100ms");
  for (const name of ["report", "summary"])
    await server.api("PUT", `topics/log/schedules/${name}`, { interval: 1, message: { body: "x".repeat(2000) } });
  await server.api("PATCH", "topics/log", { max_message_bytes: 1024 });
  const large = Array.from({ length: 9 }, () => ({ body: "x".repeat(100_000) }));
  await server.topic("filling", { config: { max_backlog_bytes: 1_000_000 }, messages: large });
  const page = await open(view(server), {});
  for (const title of ["Schedule failing", "Reader group lost messages", "Backlog nearly full"]) await shows(page, title);
  await eventually(async () => assert.match(await page.locator(".stats").innerText(), /With problems\s+2\s+2 topics/));
  await page.locator('.badges[title*="report"][title*="summary"]').waitFor();
  assert.equal(await page.getByText("Schedule failing").count(), 1);
  await screenshots(page, "topic problems overview");
  await visit(page, "topics/log", "at least 3 messages ended before the reader group index had read them");
  await shows(page, "spillway schedule show log report");
  await screenshots(page, "topic problems");
  await assert.rejects(server.shell("spillway status log --fail-on error"), ({ stdout }) => /ERROR: schedule_failing/.test(stdout));
  await button(page, "Dismiss").click();
  await confirm(page, "Dismiss");
  await eventually(async () => assert.equal(await page.getByText("Reader group lost messages").count(), 0));
});

test("problems: those of the configuration stay during a search, and a topic shows a retention that it has kept", async (t, open) => {
  const server = await Server.start(t, { settings: { topics: { orders: {} } } });
  await server.produce("orders", ["a".repeat(600_000), "b".repeat(600_000)]);
  const file = join(server.folder, "spillway.yaml");
  const config = { ...JSON.parse(await readFile(file, "utf8")), topics: { orders: { "retention-bytes": "1MiB" } } };
  const page = await open(view(server), {});
  for (const [extra, title] of [
    [{}, "Retention not lowered"],
    [{ "log-levle": "info" }, "Reload failed"],
  ]) {
    await writeFile(file, JSON.stringify({ ...config, ...extra }));
    server.program.reload();
    await shows(page, title);
  }
  await screenshots(page, "configuration overview");
  await visit(page, "?search=nothing", "Nothing matches");
  await shows(page, "Reload failed");
  await visit(page, "topics/orders", "spillway topic update orders --retention-bytes 1048576");
  await screenshots(page, "configuration topic");
});
