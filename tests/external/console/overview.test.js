// Sorting and filtering the overview, time zones, and the layout on a phone.
import assert from "node:assert/strict";
import { test } from "./support/browser.js";
import { button, field, link, region, rows, shows, view, visit } from "./support/page.js";
import { eventually, Server } from "./support/server.js";

/** Topic "b" has a message that waits for a retry, "c" has the most ready messages and a delayed one, and "d" is paused. */
async function startServer(t) {
  const server = await Server.start(t);
  await server.topic("a");
  await server.topic("b", { workers: {}, messages: ["1", "2"] });
  await server.fail("b", 1, { delay: 3600 });
  await server.topic("c", { config: { delays: "allowed" }, workers: {}, messages: ["1", "2", "3", { body: "4", delay: 900 }] });
  await server.topic("d", { workers: {} });
  await server.shell("spillway pause d workers");
  return server;
}

const showsTopics = (page, want) =>
  eventually(async () => {
    const texts = await rows(page, "Topics and queues").allInnerTexts();
    assert.equal(texts.map((text) => text.trim()[0]).join(""), want);
  });

async function statusTopics(server, flags) {
  const topics = JSON.parse(await server.shell(`spillway status -o json ${flags}`));
  return topics.map((topic) => topic.name).join("");
}

test("the overview is sorted by a heading or by the menu, as status is by a flag", async (t, open) => {
  const server = await startServer(t);
  const page = await open(view(server));
  for (const [label, want] of Object.entries({ Name: "abcd", Waiting: "bcda", Delayed: "cabd", Ready: "cbda" })) {
    await button(page, label).press("Enter");
    await showsTopics(page, want);
    await button(page.locator("[aria-sort]"), label).and(page.locator(":focus")).waitFor();
  }
  await page.reload();
  await showsTopics(page, "cbda");
  await field(page, "Sort").selectOption("By name");
  await showsTopics(page, "abcd");
  assert.equal(await statusTopics(server, "--sort ready"), "cbda");
  await assert.rejects(server.shell("spillway status --sort size"), /must be one of harm, name/);
  await assert.rejects(server.shell("spillway status a --sort ready"), { code: 2 });
});

test("the overview and status can list only problems", async (t, open) => {
  const server = await Server.start(t);
  await server.topic("a", { workers: {} });
  await server.shell("spillway pause a workers");
  await server.topic("b", { workers: { max_deliveries: 1, dead_letter_topic: "a" }, messages: ["1", "2"] });
  await server.fail("b", 1);
  const page = await open(view(server));
  await link(page, "Problems").click();
  await showsTopics(page, "b");
  await shows(page, "of 2 subscriptions");
  await link(page, "Errors").click();
  await shows(page, "No errors");
  await link(page, "Show all").click();
  await showsTopics(page, "ba");
  assert.equal(await statusTopics(server, "--filter problems"), "b");
  assert.equal(await statusTopics(server, "--search a"), "a");
});

test("a phone shows the tabs on one line, the diagnosis first, and times with their zone", async (t, open) => {
  const server = await startServer(t);
  const options = { viewport: { width: 360, height: 740 }, timezoneId: "Asia/Kolkata" };
  const page = await open(view(server, "topics/d/subscriptions/workers"), options);
  const top = async (element) => (await element.boundingBox()).y;
  assert.equal(await top(link(page, "Settings")), await top(link(page, "Status")));
  assert((await top(region(page, "Diagnosis"))) < (await top(page.getByText("Produced", { exact: true }))));
  await visit(page, "topics/d/settings", /\d\d:\d\d:\d\d UTC\+5:30/);
  await visit(page, "topics/d", "0–65535");
  assert.equal(await page.getByRole("img", { name: "over time" }).count(), 0, "a single segment needs no chart");
});

// An outbox needs PostgreSQL, so its problem is added to the server's response.
test("the overview shows the problem of an outbox with its command", async (t, open) => {
  const problem = {
    code: "outbox_rejected",
    severity: "error",
    cause: "The outbox has rows that could not be sent.",
    action: "List the rows.",
    command: "spillway outbox rejected URL",
  };
  const prepare = (page) =>
    page.route("**/v1/overview*", async (route) => {
      const overview = await (await route.fetch()).json();
      await route.fulfill({ json: { ...overview, problems: [problem] } });
    });
  const page = await open(view(await Server.start(t)), { prepare });
  for (const text of ["Rejected outbox rows", problem.cause, problem.command]) await shows(page, text);
  await page.unrouteAll({ behavior: "wait" });
});
