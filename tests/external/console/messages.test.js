// Browsing, searching and following messages, and showing their bodies unchanged.
import assert from "node:assert/strict";
import { test } from "./support/browser.js";
import { button, field, link, region, rows, shows, view, visit } from "./support/page.js";
import { startSample } from "./support/sample.js";
import { Server } from "./support/server.js";

test("browse, search, jump to an ID and follow", async (t, open) => {
  const server = await Server.start(t);
  const messages = Array.from({ length: 70 }, (_, i) => ({ key: `k ${i % 10}&é`, body: `body-${i}.`, headers: { n: `a+${i}` } }));
  const ids = await server.topic("orders");
  // Within one request, only the messages of a key keep their order.
  for (const message of messages) ids.push(...(await server.produce("orders", [message])));
  const page = await open(view(server, "topics/orders/messages"));
  const listed = rows(page, "Messages");
  await shows(listed.first(), "body-69.");
  await button(page, "Load more").click();
  await shows(listed.nth(69), "body-0.");
  await link(page, "Oldest").click();
  await shows(listed.first(), "body-0.");

  await field(page, "Key").fill("k 3&é");
  await button(page, "Search").click();
  await shows(page, "Examined 70 messages, showing 7");
  await field(page, "Header").fill("n: a+43");
  await button(page, "Search").click();
  await shows(page, "Examined 70 messages, showing 1");
  await page.reload(); // the search is in the URL
  await shows(listed.first(), "body-43.");

  await field(page, "Message ID").fill(ids[12]);
  await button(page, "Open").click();
  await shows(region(page, "Body"), "body-12.");
  await page.goBack();
  await region(page, "Message").waitFor({ state: "hidden" });

  await link(page, "Follow live").click();
  await server.produce("orders", [{ ...messages[43], body: "same key" }]);
  await shows(page, "showing 2"); // the search stays
  await link(page, "Clear").click();
  await shows(listed.first(), "same key");
  await server.produce("orders", ["just now"]);
  await shows(listed.first(), "just now");
});

test("bodies are shown byte for byte, and bounded", async (t, open) => {
  const server = await Server.start(t);
  const json = '{"id":18446744073709551615,"price":1.10,"id":"\\u00e9"}';
  const [number, binary, huge] = await server.topic("orders", {
    config: { max_message_bytes: 8 << 20 },
    messages: [
      json,
      { body_base64: Buffer.from([0, 0xff, 0xfe, 0x41, 0x0d]).toString("base64") },
      `start ${"0123456789 ".repeat(500_000)}`,
    ],
  });
  const page = await open(view(server, `topics/orders/messages?id=${number}`));
  const body = region(page, "Body");
  await shows(body, "price");
  assert.equal((await body.textContent()).replace(/\s/g, ""), json);
  await link(page, "Text").click();
  await body.getByText(json, { exact: true }).waitFor();

  await visit(page, `topics/orders/messages?id=${binary}`, binary);
  await shows(body, /00 ff fe 41 0d/);
  assert.equal(await link(page, "Text").count(), 0);

  await visit(page, `topics/orders/messages?id=${huge}`, "Showing the first");
  const shownLength = () => page.getByRole("main").evaluate((main) => main.textContent.length);
  assert((await shownLength()) < 70_000);
  await button(page, "Show up to 1 MiB").click();
  await shows(page, "Showing the first 1 MiB");
  assert((await shownLength()) < 1_100_000);
});

test("a dead letter shows its body and its error together", async (t, open) => {
  const server = await Server.start(t);
  await server.topic("dead");
  await server.topic("orders", { workers: { max_deliveries: 1, dead_letter_topic: "dead" }, messages: ["order 17"] });
  await server.fail("orders", 1, { dead_letter: true, reason: "no such customer" });
  const page = await open(view(server));
  await page.getByRole("link", { name: "1 dead letters" }).click();
  await rows(page, "Messages").getByRole("link").click();
  await shows(region(page, "Message"), "no such customer");
  await shows(region(page, "Body"), "order 17");
});

test("markup in every field stays text", async (t, open) => {
  const markup = `"'><img src=x class=injected onerror=alert(1)><b class=injected>&amp;`;
  const { server, views } = await startSample(t, markup);
  const page = await open(view(server));
  const assertText = async (name) => assert.equal(await page.locator(".injected").count(), 0, `${name} has rendered the markup`);
  for (const [name, { path, shows: text, content }] of Object.entries(views)) {
    await visit(page, path, text);
    if (content) await shows(page, markup);
    await assertText(name);
  }

  // Addresses and forms can contain markup too, and errors quote them.
  const encoded = encodeURIComponent(markup);
  for (const [path, text] of [
    [`?search=${encoded}`, "Nothing matches"],
    [`topics/${encoded}`, "Try again"],
    [`topics/orders/messages?id=${encoded}`, markup],
    [`topics/orders/messages?key=${encoded}&header=note%3D${encoded}`, "showing 3"],
    [`topics/dead/dead-letters?reason=${encoded}`, "showing 1"],
  ]) {
    await visit(page, path, text);
    await assertText(path);
  }
  await button(page, "Redrive all matching").click();
  await shows(page.getByRole("dialog"), markup);
  await assertText("the dialog");
});
