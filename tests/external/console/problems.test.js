// A subscription that loses messages, fails them or falls behind is not shown as healthy.
import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import { screenshot, test } from "./support/browser.js";
import { button, confirm, link, region, shows, view, visit } from "./support/page.js";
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
  for (const end = Date.now() + 60_000; Date.now() < end; ) await workSlowly();
  const rates = /arrived at .* per second and were finished at .* per second/;
  await eventually(async () => assert.match(await workSlowly(), rates));

  const page = await open(view(server), {});
  for (const title of ["Messages lost", "Falling behind", "Key held"]) await shows(page.getByRole("table"), title);
  await workSlowly();
  await visit(page, workers("slow"), rates);
  await screenshots(page, "falling behind");
  await visit(page, workers("held"), "holds back 19 later messages of its key");
  await screenshots(page, "key held");
  await server.shell((await server.status("held")).problems[0].command);
  assert.equal((await server.claim("held", 1)).length, 1);
  await visit(page, workers("lost"), "Retention has dropped 100 messages");
  await screenshots(page, "dropped");
  await dismiss(page);
}
test("problems: lost messages, a held key and a slow consumer", slowProblems, { slow: true });
