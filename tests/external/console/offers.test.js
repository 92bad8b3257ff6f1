// The page offers only what can succeed, and a dialog does what it says. actions.test.js has the plain cases.
import assert from "node:assert/strict";
import { writeFile } from "node:fs/promises";
import { join } from "node:path";
import { test } from "./support/browser.js";
import { button, confirm, field, heading, link, region, rows, shows, signIn, view, visit } from "./support/page.js";
import { Server } from "./support/server.js";

const actionsOf = (page) => page.locator(".page-header").getByRole("button").allTextContents();

async function sqs(server, action, request) {
  const headers = { "X-Amz-Target": `AmazonSQS.${action}`, "Content-Type": "application/x-amz-json-1.0" };
  const response = await fetch(server.url, { method: "POST", headers, body: JSON.stringify(request) });
  assert(response.ok, action);
  return response.json();
}

test("offers: an SQS message is found by its MessageId, and a purge deletes delayed messages too", async (t, open) => {
  const server = await Server.start(t);
  const { QueueUrl } = await sqs(server, "CreateQueue", { QueueName: "mails" });
  const { MessageId } = await sqs(server, "SendMessage", { QueueUrl, MessageBody: "wanted" });
  await sqs(server, "SendMessage", { QueueUrl, MessageBody: "other" });
  await sqs(server, "SendMessage", { QueueUrl, MessageBody: "later", DelaySeconds: 900 });
  const copy = await server.clone(t);

  const page = await open(view(server, "queues/mails/messages"));
  await field(page, "Message ID").fill(MessageId);
  await button(page, "Open").click();
  await shows(page, "showing 1");
  await rows(page, "Messages").getByRole("link").click();
  for (const text of ["wanted", MessageId]) await shows(region(page, "Message"), text);

  await button(page, "Purge").click();
  await shows(page.getByRole("dialog"), "This deletes 3 messages");
  await copy.shell(await page.getByRole("dialog").getByRole("code").textContent());
  await confirm(page, "Purge");
  for (const each of [server, copy]) {
    const { stored, delayed } = (await each.api("GET", "topics/mails")).messages;
    assert.deepEqual({ stored, delayed }, { stored: 0, delayed: 0 });
  }
});

test("offers: creating a queue and its command refuse the same mistakes", async (t, open) => {
  const server = await Server.start(t);
  await server.topic("plain");
  const page = await open(view(server));
  const dialog = page.getByRole("dialog");
  await button(page, "Create queue").click();
  await field(dialog, "Name").fill("jobs");
  await field(dialog, "Dead-letter queue").fill("plain");
  await button(dialog, "Create queue").click();
  await shows(dialog.getByRole("alert"), "There is no queue named plain");
  await assert.rejects(server.shell(await dialog.getByRole("code").textContent()));
  await assert.rejects(server.api("GET", "topics/jobs"), /404/);

  await field(dialog, "Dead-letter queue").fill("");
  await field(dialog, "Name").fill("plain");
  await button(dialog, "Create queue").click();
  await shows(dialog.getByRole("alert"), "already exists");
  assert.doesNotMatch(await dialog.textContent(), /PATCH/);

  await field(dialog, "Name").fill("jobs.fifo");
  await confirm(page, "Create queue");
  await button(page, "Send message").click();
  await field(dialog, "Key").and(page.locator(":invalid")).waitFor();
});

test("offers: the command for a long body runs in a shell", async (t, open) => {
  const server = await Server.start(t);
  await server.topic("orders");
  const page = await open(view(server, "topics/orders"), { permissions: ["clipboard-read", "clipboard-write"] });
  const body = `${"x".repeat(200_000)} it's 100%s \\n é\n`;
  await button(page, "Send message").click();
  await field(page, "Body").fill(body);
  await button(page, "Copy command").click();
  await writeFile(join(server.folder, "pasted"), await page.evaluate(() => navigator.clipboard.readText()));
  await server.shell("sh pasted");
  assert.deepEqual(await server.bodies("orders"), [body]);
});

test("offers: more than 1,000 messages in flight can be skipped", async (t, open) => {
  const server = await Server.start(t);
  await server.topic("orders", { workers: {}, messages: Array(1200).fill("x") });
  for (const count of [600, 600]) await server.claim("orders", count);
  const page = await open(view(server, "topics/orders/subscriptions/workers"));
  await button(page, "Skip all").click();
  await shows(page.getByRole("dialog"), "This skips 1,200 messages");
  await confirm(page, "Skip");
  assert.equal((await server.status("orders")).in_flight, 0);
});

test("offers: a link cannot be purged, and a sealed topic takes no copy", async (t, open) => {
  const server = await Server.start(t);
  const [id] = await server.topic("orders-v2", { workers: {}, messages: ["a"] });
  await server.shell("spillway link set orders orders-v2");
  const page = await open(view(server, "topics/orders"));
  await link(rows(page, "Subscriptions"), "workers").waitFor();
  assert.deepEqual(await actionsOf(page), ["Pause", "Send message"]);
  await link(page, "orders-v2").click();
  await button(page, "Purge").waitFor();

  await visit(page, `topics/orders-v2/messages?id=${id}`, "Send a copy");
  await server.api("POST", "topics/orders-v2/seal", {});
  await button(page, "Send a copy").waitFor({ state: "detached" });
});

test("offers: a token with a prefix finds its subscription on a linked topic, and cannot change another team's", async (t, open) => {
  const server = await Server.start(t, { tokens: true });
  await server.topic("dead");
  await server.topic("events", { workers: { max_deliveries: 5, dead_letter_topic: "dead" }, messages: ["a"] });
  await server.shell("spillway link set tmp.events events && spillway subscription create tmp.events tmp.audit");
  const page = await open(view(server, "?search=audit"));
  await signIn(page, "mixed");
  await link(page, "tmp.events").click();
  await link(rows(page, "Subscriptions"), "tmp.audit").click();
  await button(page, "Pause").click();
  await confirm(page, "Pause");

  await visit(page, "topics/tmp.events/subscriptions/workers/settings", "a topic outside your prefixes");
  assert.equal(
    await page
      .getByRole("main")
      .getByRole("button", { name: /^(?!Dismiss)/ })
      .count(),
    0,
  );
  assert.doesNotMatch(await page.getByRole("main").textContent(), /_hidden/);
});

test("offers: a revoked token and a deleted dead-letter topic are explained", async (t, open) => {
  const server = await Server.start(t, { tokens: true });
  await server.topic("dead");
  await server.topic("orders", { workers: { max_deliveries: 5, dead_letter_topic: "dead" } });
  await server.api("DELETE", "topics/dead");
  const page = await open(view(server, "topics/orders/subscriptions/workers/dead-letters"));
  await signIn(page, "read");
  await shows(page, "The dead-letter topic dead does not exist");
  await writeFile(join(server.folder, "read"), "n".repeat(32));
  server.program.reload();
  await heading(page, "Sign in").waitFor();
  await shows(page.getByRole("alert"), "no longer accepts your token");
});
