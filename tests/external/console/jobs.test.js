// The jobs of an asynchronous trigger show their age and deadline, and an operator can end one.
import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { test } from "./support/browser.js";
import { link, shows, table, view } from "./support/page.js";
import { Server } from "./support/server.js";

test("jobs: a running job is counted, listed and can be skipped", async (t, open) => {
  const target = createServer((_, response) => response.writeHead(202).end()).listen(0, "127.0.0.1");
  t.after(() => target.close());
  await once(target, "listening");
  const server = await Server.start(t);
  const [id] = await server.topic("videos", { workers: {}, messages: ["a"] });
  const webhook = { url: `http://127.0.0.1:${target.address().port}/`, secret: `whsec_${"test".repeat(8)}` };
  const accepted = once(target, "request");
  await server.api("PUT", "topics/videos/subscriptions/workers/trigger", { webhook, mode: "async", job_timeout: 7200, concurrency: 5 });
  await accepted;

  const page = await open(view(server, "topics/videos/triggers"));
  await shows(table(page, "Triggers"), "Async, job timeout 2");
  await link(table(page, "Triggers"), "1 of 5").click();
  await shows(page, "The trigger is asynchronous, with a job timeout of 2");
  await shows(page.locator(".stat").filter({ hasText: "Running jobs" }), "1 of 5");
  const pending = table(page, "Pending messages");
  await shows(pending, "Job age");
  const headers = await pending.getByRole("columnheader").allTextContents();
  const cells = await pending.getByRole("row").filter({ hasText: id }).locator("th, td").allTextContents();
  assert.match(cells[headers.indexOf("Job age")], /^\d/);
  assert.match(cells[headers.indexOf("Next attempt")], /^times out in \d/);

  await page.getByRole("button", { name: `Skip ${id}` }).click();
  await shows(page, "This skips 1 message");
  await page.getByRole("dialog").getByRole("button", { name: "Skip", exact: true }).click();
  await shows(page, "All messages are finished");
});
