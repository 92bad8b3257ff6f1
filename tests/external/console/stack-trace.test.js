// The stack trace of a dead letter.
import assert from "node:assert/strict";
import { screenshot, test } from "./support/browser.js";
import { region, rows, view } from "./support/page.js";
import { Server } from "./support/server.js";

test("a stack trace keeps its lines, and appears only in the message's detail", async (t, open) => {
  const frames = '  File "/app/billing/worker.py", line 31, in <module>\n    charge(order["email"])\n'.repeat(30);
  const trace = `Traceback (most recent call last):\n${frames}${"x".repeat(500)}\nKeyError: 'email'`;
  const server = await Server.start(t);
  await server.topic("dead");
  await server.topic("orders", { workers: { max_deliveries: 1, dead_letter_topic: "dead" }, messages: ["order 1001"] });
  await server.fail("orders", 1, { reason: "KeyError: 'email'", stack_trace: trace });
  const screens = { light: { colorScheme: "light" }, phone: { colorScheme: "dark", viewport: { width: 360, height: 740 } } };
  for (const [name, screen] of Object.entries(screens)) {
    const page = await open(view(server, "topics/dead/messages"), screen);
    await rows(page, "Messages").getByRole("link").click();
    assert.equal(await region(page, "Stack trace").innerText(), trace);
    assert.equal(await page.getByText("Traceback").count(), 1);
    assert.ok(await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth), "the page scrolls sideways");
    await screenshot(page, `stack trace ${name}`);
  }
});
