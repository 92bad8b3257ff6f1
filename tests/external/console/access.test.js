// Signing in, limited rights, and the ways to reach the console.
import assert from "node:assert/strict";
import { request } from "node:http";
import { listen, proxyHost, test } from "./support/browser.js";
import { button, confirm, field, heading, link, shows, signIn, view, visit } from "./support/page.js";
import { startSample } from "./support/sample.js";
import { Server, tokens } from "./support/server.js";

const confidential = "confidential-4711";

/** The buttons that change nothing on the server. Any other button is an action. */
const harmless = /^(Copy |Close (message|job)|Search$|Open$|Try again$|Load more$|Download$|Dismiss$)/;

async function actionButtons(page) {
  // The buttons in the headings of a table only sort it.
  const buttons = page.getByRole("main").getByRole("button").and(page.locator(":not(th > .sort)"));
  const names = await buttons.evaluateAll((all) => all.map((each) => each.ariaLabel ?? each.textContent));
  return names.filter((name) => !harmless.test(name));
}

test("signing in and out", async (t, open) => {
  const server = await Server.start(t, { tokens: true });
  await server.topic("orders");
  const page = await open(view(server, "topics/orders"));
  await field(page, "Token").fill("wrong");
  await page.keyboard.press("Enter");
  await shows(page.getByRole("alert"), "did not accept");

  await signIn(page, "admin");
  await heading(page, "orders").waitFor(); // the address was kept
  await page.reload();
  await button(page, "Purge").waitFor();
  assert.deepEqual(await actionButtons(page), ["Pause", "Purge", "Send message", "Create subscription"]);
  const lasting = JSON.stringify([page.url(), await page.context().storageState()]);
  assert(!lasting.includes(tokens.admin), "the token must not be in the URL, a cookie or localStorage");

  await button(page, "Sign out").click();
  await heading(page, "Sign in").waitFor();
  assert.equal(await page.evaluate(() => sessionStorage.length), 0);
});

test("a token with the right read sees everything, and no actions", async (t, open) => {
  const { server, views } = await startSample(t, confidential, { tokens: true });
  const page = await open(view(server));
  await signIn(page, "read");
  for (const [name, { path, shows: text, content }] of Object.entries(views)) {
    await visit(page, path, text);
    if (content) await shows(page, confidential);
    assert.deepEqual({ name, actions: await actionButtons(page) }, { name, actions: [] });
  }
});

test("a token with the right monitor sees the diagnosis, and no message", async (t, open) => {
  const { server, views } = await startSample(t, confidential, { tokens: true });
  const page = await open(view(server));
  await signIn(page, "monitor");
  const rejected = [];
  page.on("response", (response) => response.status() === 403 && rejected.push(response.url()));
  for (const name of [
    "overview",
    "job queue",
    "subscription",
    "failing trigger",
    "triggers",
    "schedules",
    "message",
    "delayed",
    "dead letters",
  ]) {
    const { path, shows: text } = views[name];
    await visit(page, path, path.includes("?id=") ? "Not permitted" : text);
    assert(!(await page.content()).includes(confidential), `${name} shows the content of a message`);
    assert.deepEqual({ name, actions: await actionButtons(page) }, { name, actions: [] });
  }
  assert.equal(await link(page, "Messages").count(), 0);
  assert.deepEqual(rejected, []);
});

test("a token with grants gets the actions that it may use for each topic", async (t, open) => {
  const server = await Server.start(t, { tokens: true });
  for (const name of ["orders", "emails", "tmp.a"]) await server.topic(name);
  const page = await open(view(server));
  await signIn(page, "mixed");
  const rejected = [];
  page.on("response", (response) => response.status() === 403 && rejected.push(response.url()));
  for (const [path, text, actions] of [
    ["topics/orders", "Stored", ["Pause"]],
    ["topics/emails", "emails", ["Send message"]],
    ["topics/orders/dead-letters", "The messages are hidden", ["Pause", "Redrive all"]],
    ["topics/tmp.a", "Create subscription", ["Pause", "Purge", "Send message", "Create subscription"]],
  ]) {
    await visit(page, path, text);
    await button(page, actions.at(-1)).waitFor();
    assert.deepEqual({ path, actions: await actionButtons(page) }, { path, actions });
  }
  assert.deepEqual(rejected, []);
});

test("behind a plain HTTP proxy with a path prefix", async (t, open) => {
  const server = await Server.start(t);
  await server.topic("orders");
  const prefix = "/tools/queue";
  const outside = [];
  // Like nginx with its defaults, the proxy strips the prefix and replaces Host.
  const port = await listen(t, (incoming, outgoing) => {
    if (!incoming.url.startsWith(`${prefix}/`)) outside.push(incoming.url);
    const options = { method: incoming.method, headers: { ...incoming.headers, host: new URL(server.url).host } };
    const forwarded = request(server.url + incoming.url.replace(prefix, ""), options, (response) => {
      response.pipe(outgoing.writeHead(response.statusCode, response.headers));
    });
    incoming.pipe(forwarded.on("error", () => outgoing.destroy()));
  });
  const page = await open(`http://${proxyHost}:${port}${prefix}/`);
  assert.equal(new URL(page.url()).pathname, `${prefix}/console/`);
  await link(page, "orders").click();
  await button(page, "Send message").click();
  await field(page, "Body").fill("through the proxy");
  await confirm(page, "Send");
  assert.deepEqual(await server.bodies("orders"), ["through the proxy"]);
  assert.deepEqual(outside, []);
});

test("a proxy that refuses a large message is named as the cause", async (t, open) => {
  const server = await Server.start(t);
  await server.topic("orders");
  const page = await open(server.url);
  await link(page, "orders").click();
  await button(page, "Send message").click();
  await field(page, "Body").fill("large");
  await page.route("**/v1/topics/orders/messages", (route) => route.fulfill({ status: 413, body: "<html></html>" }));
  await button(page.getByRole("dialog"), "Send").click();
  await shows(page.getByRole("dialog").getByRole("alert"), "client_max_body_size");
});

test("spillway console lends its credentials only to the address that it prints", async (t, open) => {
  const server = await Server.start(t, { tokens: true });
  await server.topic("orders");
  const program = await server.console(t);
  const [address, secret] = program.url.split("#secret=");
  await heading(await open(address), "Sign in").waitFor();

  const page = await open(program.url);
  await heading(page, "Overview").waitFor();
  assert(!page.url().includes(secret));
  await link(page, "orders").click();
  await page.reload();
  await button(page, "Pause").click();
  await confirm(page, "Pause");
  assert.equal((await server.api("GET", "topics/orders")).paused, true);
  assert(!(program.log + server.program.log).includes(secret));
});

test("spillway console --read-only offers no actions", async (t, open) => {
  const server = await Server.start(t, { tokens: true });
  await server.topic("orders", { messages: ["order 17"] });
  const page = await open((await server.console(t, "--read-only")).url);
  await shows(page, "Read-only");
  await visit(page, "topics/orders/messages", "order 17");
  assert.deepEqual(await actionButtons(page), []);
});
