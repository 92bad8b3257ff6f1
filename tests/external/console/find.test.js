// Finding a message, and seeing what the subscriptions have done with it.
import assert from "node:assert/strict";
import { test } from "./support/browser.js";
import { button, field, region, rows, shows, view, visit } from "./support/page.js";
import { eventually, Server } from "./support/server.js";

test("search bodies from the newest, and see where a message stands", async (t, open) => {
  const server = await Server.start(t);
  await server.topic("orders", { workers: {} });
  const [failed] = await server.produce("orders", ["Order 1001 placed"]);
  await server.fail("orders", 1, { delay: 3600, reason: "card declined" });
  await server.produce("orders", ["Order 1001 paid", { body: "Order 1002 placed", headers: { "ce:type": "order" } }]);
  const page = await open(view(server, "topics/orders/messages"));
  const listed = rows(page, "Messages");
  await field(page, "Text in body").fill("order 1001");
  await button(page, "Search").click();
  await shows(page, "Examined 3 messages, showing 2");
  await shows(listed.first(), "1001 paid");

  await listed.last().getByRole("link").click();
  await shows(region(page, "Delivery"), "card declined");
  await shows(region(page, "Delivery"), "1 attempt");
  await server.api("POST", "topics/orders/subscriptions/workers/pending", { action: "skip", ids: [failed] });
  await page.reload();
  await shows(region(page, "Delivery"), "Finished");

  await visit(page, "topics/orders/messages?header=ce:type%3Dorder", "showing 1");
  await shows(listed.first(), "Order 1002");
});

test("expired messages do not hide older ones", async (t, open) => {
  const server = await Server.start(t);
  await server.topic("orders", { messages: Array(5).fill("kept") });
  await server.produce("orders", Array(60).fill({ body: "brief", ttl: 1 }));
  await eventually(async () => assert.equal((await server.bodies("orders")).length, 5));
  await shows(await open(view(server, "topics/orders/messages")), "Showing 5 messages");
});
