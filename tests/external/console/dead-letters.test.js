// Finding and selecting dead letters. actions.test.js has the actions on them.
import assert from "node:assert/strict";
import { screenshot, test } from "./support/browser.js";
import { button, confirm, field, link, rows, shows, view } from "./support/page.js";
import { eventually, Server } from "./support/server.js";

const tab = "topics/orders/subscriptions/workers/dead-letters";
const hasRows = (page, name, want) => eventually(async () => assert.equal(await rows(page, name).count(), want));

/** Creates four dead letters with one pattern, and nine with one pattern each. */
async function start(t) {
  const server = await Server.start(t);
  const fields = ["name", "street", "city", "country", "email", "phone", "total", "currency", "items"];
  const reasons = [...[1001, 1002, 1003, 1004].map((n) => `Timeout: order ${n}`), ...fields.map((name) => `KeyError: ${name}`)];
  const messages = reasons.map((_, i) => JSON.stringify({ item: i % 2 ? "lamp" : "chair" }));
  await server.topic("dead");
  await server.topic("orders", { workers: { max_deliveries: 5, dead_letter_topic: "dead" }, messages });
  for (const reason of reasons) await server.fail("orders", 1, { dead_letter: true, reason });
  return server;
}

for (const [name, options] of Object.entries({
  light: {},
  dark: { colorScheme: "dark" },
  phone: { viewport: { width: 390, height: 740 } },
})) {
  test(`dead letters: a click on a pattern brings its messages into view (${name})`, async (t, open) => {
    const page = await open(view(await start(t), tab), options);
    await button(page, "Show all 10 patterns").click();
    await hasRows(page, "Patterns", 10);
    await screenshot(page, `patterns ${name}`);
    await link(page, "Timeout: order *").click();
    await hasRows(page, "Messages", 4);
    const { y, height } = await rows(page, "Messages").first().boundingBox();
    assert.ok(y > 0 && y + height <= page.viewportSize().height, `the first message is at ${y}`);
    await button(page, "Select shown").click();
    await page.getByRole("checkbox").first().uncheck();
    await shows(page, "3 selected");
    await screenshot(page, `selection ${name}`);
  });
}

test("dead letters: a search narrows the list, the selection and the actions", async (t, open) => {
  const page = await open(view(await start(t), tab));
  async function search(text) {
    await field(page, "Reason, key, body or ID").fill(text);
    await button(page, "Search").click();
  }
  await search("sofa");
  await shows(page, "No dead letter matches");
  assert.equal(await page.getByRole("button", { name: /^(Redrive|Discard)/ }).count(), 0);
  await link(page, "Show all").click();
  await button(page, "Select shown").click();
  await search("LAMP");
  await hasRows(page, "Messages", 6);
  assert.equal(await page.getByRole("checkbox", { checked: true }).count(), 0);
  await button(page, "Discard Timeout: order *").click();
  await shows(page.getByRole("dialog"), "discards 2 dead letters");
  await screenshot(page, "discard dialog");
  await confirm(page, "Discard");
  await hasRows(page, "Messages", 4);
  await link(page, "Show all").click();
  await hasRows(page, "Messages", 11);
});

test("dead letters: a selection that has become empty cannot be confirmed", async (t, open) => {
  const server = await start(t);
  const page = await open(view(server, tab));
  await hasRows(page, "Messages", 13);
  await server.api("POST", "topics/dead/purge");
  await button(page, "Discard all").click();
  await shows(page.getByRole("dialog"), "No dead letter matches any more");
  assert.ok(await button(page.getByRole("dialog"), "Discard").isDisabled());
});

for (const verb of ["Discard", "Redrive"]) {
  test(`dead letters: ${verb} all takes only those that it has counted`, async (t, open) => {
    const server = await start(t);
    await server.produce("orders", ["late"]);
    const page = await open(view(server, tab));
    await button(page, `${verb} all`).click();
    await shows(page.getByRole("dialog"), "13 dead letters");
    await server.fail("orders", 1, { dead_letter: true, reason: "later" });
    await confirm(page, verb);
    await shows(page, /13 (discarded|moved)/);
    await hasRows(page, "Messages", 1);
    await shows(rows(page, "Messages"), "later");
  });
}
