// An operator goes from the overview to a redrive.
import assert from "node:assert/strict";
import { test } from "./support/browser.js";
import { button, confirm, region, rows, shows, view } from "./support/page.js";
import { eventually, Server } from "./support/server.js";

test("see a problem, inspect a dead letter and redrive it", async (t, open) => {
  const server = await Server.start(t);
  await server.topic("dead");
  await server.topic("orders", { workers: { max_deliveries: 1, dead_letter_topic: "dead" }, messages: ["order 17"] });
  await server.fail("orders", 1, { dead_letter: true, reason: "no such customer" });
  await server.topic("mails", { workers: { ordering: "key" }, messages: ["first", "second"].map((body) => ({ key: "ada", body })) });
  await server.fail("mails", 1, { delay: 3600, reason: "mailbox full" });

  const page = await open(view(server));
  await shows(page.getByRole("main"), "Key blocked");

  await page.getByRole("link", { name: "1 dead letters" }).click();
  await rows(page, "Messages").getByRole("link").click();
  await shows(region(page, "Message"), "no such customer");
  await shows(region(page, "Body"), "order 17");

  await button(page, "Redrive message").click();
  await shows(page.getByRole("dialog"), "moves 1 dead letter");
  assert.equal((await server.status("orders")).ready, 0, "nothing may change before the user confirms");
  await confirm(page, "Redrive");
  await eventually(async () => assert.equal((await server.status("orders")).ready, 1));
  const [redriven] = await server.claim("orders", 1);
  assert.equal(redriven.body, "order 17");
});
