// What the page loads, and when.
import assert from "node:assert/strict";
import { test } from "./support/browser.js";
import { button, confirm, heading, link, rows, shows, view } from "./support/page.js";
import { Server } from "./support/server.js";

test("the first view is under 100 KB", async (t, open) => {
  const server = await Server.start(t);
  const requests = [];
  const page = await open(server.url, { prepare: (blank) => blank.on("request", (request) => requests.push(request)) });
  await shows(page, "No topics yet");
  const sizes = await Promise.all(requests.map((request) => request.sizes()));
  const total = sizes.reduce((sum, size) => sum + size.responseHeadersSize + size.responseBodySize, 0);
  assert(total > 10_000 && total < 100_000, `the browser received ${total} bytes`);
});

test("the page survives a restart of the server", async (t, open) => {
  const server = await Server.start(t, { tokens: true });
  await server.topic("orders", { workers: {} });
  const page = await open(`${server.url}/console/#secret=${server.token}`);
  await link(page, "orders").waitFor();

  await server.stop();
  await shows(page.getByRole("alert"), "Cannot reach the server");
  assert(await link(page, "orders").isVisible(), "the last data must stay");

  await server.resume();
  await server.topic("created-later");
  await page.getByRole("alert").waitFor({ state: "hidden" });
  await link(page, "created-later").click();
  await button(page, "Pause").click();
  await confirm(page, "Pause");
  assert.equal((await server.api("GET", "topics/created-later")).paused, true);
});

test("a hidden tab does not poll, nor does a paused one", async (t, open) => {
  const server = await Server.start(t);
  await server.topic("orders");
  const page = await open(view(server), {
    async prepare(blank) {
      await blank.clock.install();
      await blank.addInitScript(() => {
        const send = window.fetch;
        window.calls = [];
        window.fetch = (...args) => {
          window.calls.push(send(...args));
          return window.calls.at(-1);
        };
      });
    },
  });
  await link(page, "orders").waitFor();
  // A headless browser has no hidden tabs.
  const setHidden = (hidden) =>
    page.evaluate((value) => {
      Object.defineProperty(document, "hidden", { value, configurable: true });
      Object.defineProperty(document, "visibilityState", { value: value ? "hidden" : "visible", configurable: true });
      document.dispatchEvent(new Event("visibilitychange"));
    }, hidden);
  const settledCalls = () => page.evaluate(async () => (await Promise.all(window.calls)).length);

  for (const [topic, stop, start] of [
    ["while-hidden", () => setHidden(true), () => setHidden(false)],
    ["while-paused", () => button(page, "Live updates").click(), () => button(page, "Updates paused").click()],
  ]) {
    await stop();
    const before = await settledCalls();
    await server.topic(topic);
    await page.clock.runFor("05:00");
    assert.equal(await settledCalls(), before, `requests ${topic}`);
    await start();
    await link(page, topic).waitFor();
  }
});

test(
  "5,000 topics",
  async (t, open) => {
    const server = await Server.start(t);
    const names = Array.from({ length: 5000 }, (_, i) => `tenant-${String(i).padStart(4, "0")}`).values();
    const create = async () => {
      for (const name of names) await server.topic(name);
    };
    await Promise.all(Array.from({ length: 32 }, create));
    await server.topic("tenant-4999", { workers: { max_deliveries: 1, dead_letter_topic: "tenant-4998" }, messages: ["job"] });
    await server.fail("tenant-4999", 1);

    const routes = new Set();
    const record = (request) => routes.add(/\/v1\/([^?]*)/.exec(request.url())?.[1]);
    const page = await open(view(server), { prepare: (blank) => blank.on("request", record) });
    const listed = rows(page, "Topics and queues");
    // The last topic by name comes first, because it has a problem.
    await shows(listed.first(), "tenant-4999");
    await shows(page, /^5,000 topics · /);
    assert.equal(await listed.count(), 50);
    await link(page, "Next page").click();
    await shows(listed.first(), "tenant-0049");
    await page.getByRole("searchbox", { name: "Search by name" }).fill("nt-2718");
    await shows(listed.first(), "tenant-2718");
    assert.deepEqual([...routes].filter(Boolean).sort(), ["identity", "overview"], "no request may concern a single topic");
    await link(page, "tenant-2718").click();
    await heading(page, "tenant-2718").waitFor();
  },
  { slow: true },
);
