// Extended lists and open panels show the current state, and keep the reader's place.
import assert from "node:assert/strict";
import { test } from "./support/browser.js";
import { button, confirm, field, link, region, rows, shows, view } from "./support/page.js";
import { eventually, Server } from "./support/server.js";

const hasRows = (page, want) => eventually(async () => assert.equal(await rows(page, "Messages").count(), want));
const row = (page, text) => rows(page, "Messages").filter({ hasText: text });
const numbered = (count, more = () => ({})) => Array.from({ length: count }, (_, i) => ({ key: "k", body: `body-${i}.`, ...more(i) }));

/** Scrolls to an element, and expects that a change leaves it where it is. */
async function staysInPlace(element, change) {
  await element.evaluate((node) => node.scrollIntoView({ block: "center" }));
  const before = (await element.boundingBox()).y;
  await change();
  const after = (await element.boundingBox()).y;
  assert(Math.abs(after - before) < 45, `the row has moved from ${before} to ${after}`);
}

test("current: an extended list of delayed messages follows edits, cancels and new messages", async (t, open) => {
  const server = await Server.start(t);
  const ids = await server.topic("orders", { config: { delays: "allowed" }, messages: numbered(160, (i) => ({ delay: 400 + i })) });
  const page = await open(view(server, "topics/orders/delayed"));
  await button(page, "Load more").click();
  await hasRows(page, 100);

  await link(page, ids[70]).click();
  await button(page, "Edit").click();
  await field(page.getByRole("dialog"), "Body").fill("edited");
  await confirm(page, "Save");
  await shows(row(page, ids[70]), "edited");
  await button(page, "Cancel message").click();
  await confirm(page, "Cancel message");
  await row(page, ids[70]).waitFor({ state: "detached" });
  await hasRows(page, 100);

  await staysInPlace(row(page, "body-80."), async () => {
    await server.produce("orders", Array(30).fill({ body: "sooner", delay: 300 }));
    await shows(rows(page, "Messages").first(), "sooner");
  });
  await row(page, "body-99.").waitFor();

  await link(page, ids[80]).click();
  await button(page, "Edit").waitFor();
  await server.api("PATCH", `topics/orders/delayed/${ids[80]}`, { delay: 0 });
  await shows(region(page, "Message"), "No longer delayed");
  assert.equal(await button(page, "Edit").count(), 0);
});

test("current: dead letters arrive and leave while their list is extended", async (t, open) => {
  const server = await Server.start(t);
  await server.topic("dead");
  await server.topic("orders", { workers: { max_deliveries: 5, dead_letter_topic: "dead" }, messages: numbered(82) });
  await server.fail("orders", 80, { dead_letter: true, reason: "timeout" });
  const letters = (await server.api("GET", "topics/dead/messages?limit=100")).messages;
  const page = await open(view(server, "topics/orders/subscriptions/workers/dead-letters"));
  await button(page, "Load more").click();
  await hasRows(page, 80);
  await field(page, `Select ${letters[60].id}`).check();
  await link(page, letters[65].id).click();
  await button(page, "Redrive message").waitFor();

  await staysInPlace(row(page, letters[60].body), async () => {
    await server.fail("orders", 2, { dead_letter: true, reason: "another error" });
    await hasRows(page, 82);
    await shows(rows(page, "Patterns"), "another error");
    await server.shell(`spillway discard dead --id ${letters[65].id} --id ${letters[3].id}`);
    await hasRows(page, 80);
  });
  await shows(region(page, "Message"), "Redriven, discarded or consumed");
  assert.equal(await button(page, "Redrive message").count(), 0);
  await shows(page, "1 selected");
});

test("current: new messages do not push out those that are being read, and purged ones leave", async (t, open) => {
  const server = await Server.start(t);
  await server.topic("orders", { messages: ["first"] });
  const page = await open(view(server, "topics/orders/messages"));
  await hasRows(page, 1);
  const ids = await server.produce("orders", numbered(150));
  await button(page, "Load more").click();
  await hasRows(page, 100);

  await server.produce("orders", Array(60).fill("newer"));
  await button(page, "Show newer messages").click();
  await shows(rows(page, "Messages").first(), "newer");
  await link(page, ids[60]).click();
  await shows(region(page, "Body"), "body-60.");

  await server.api("POST", "topics/orders/purge");
  await shows(page, "No messages");
  await shows(region(page, "Message"), "Not found");
});

test("current: each source of a shared dead-letter topic has its own count, history and diagnosis", async (t, open) => {
  const server = await Server.start(t);
  await server.topic("dead");
  const workers = { max_deliveries: 5, dead_letter_topic: "dead" };
  for (const name of ["orders", "mails", "healthy"])
    await server.topic(name, { workers, messages: name === "healthy" ? [] : numbered(11) });
  await server.fail("mails", 2, { dead_letter: true, reason: "timeout" });
  await server.fail("orders", 7, { dead_letter: true, reason: "timeout" });
  await server.fail("orders", 4, { dead_letter: true, reason: "no such customer" });

  const page = await open(view(server, "topics/orders/subscriptions/workers/dead-letters"));
  await button(page, "Redrive timeout").click();
  await shows(page.getByRole("dialog"), "moves 7 dead letters");
  await confirm(page, "Redrive");
  await shows(rows(page, "Redrives").filter({ hasText: "orders / workers" }), "7 moved");
  await link(page, "Status").click();
  await shows(region(page, "Diagnosis"), "no such customer");
  await shows(region(page, "Diagnosis"), /\b4 (dead letters|messages)/);

  await link(page, "Spillway").click();
  await link(page, "4 dead letters").waitFor();
  assert.equal(await rows(page, "Topics and queues").filter({ hasText: "healthy" }).getByRole("link", { name: "dead letters" }).count(), 0);
  await link(page, "2 dead letters").click();
  await hasRows(page, 2);
  assert.equal(await rows(page, "Redrives").count(), 0);
});
