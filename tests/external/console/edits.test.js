// Editing a delayed message, also while someone else does.
import assert from "node:assert/strict";
import { test } from "./support/browser.js";
import { button, confirm, field, region, shows, view } from "./support/page.js";
import { Server } from "./support/server.js";

/** Opens the dialog that edits a new delayed message, and returns functions that read and change the message. */
async function startEditing(t, open, headers) {
  const server = await Server.start(t);
  const [id] = await server.topic("orders", { config: { default_delay: 600 }, messages: [{ body: "first", headers }] });
  const page = await open(view(server, `topics/orders/delayed?id=${id}`));
  await button(page, "Edit").click();
  const path = `topics/orders/delayed/${id}`;
  return { page, read: () => server.api("GET", path), patch: (body) => server.api("PATCH", path, body) };
}

test("edits: a colleague's edit is shown, and is not overwritten", async (t, open) => {
  const { page, read, patch } = await startEditing(t, open, { kind: "old" });
  const dialog = page.getByRole("dialog");
  await patch({ body: "from a colleague", headers: { kind: "old", added: "yes" } });
  await field(dialog, "Value of header 1").fill("mine");
  await button(dialog, "Save").click();
  await shows(dialog.getByRole("alert"), "Someone else has changed this message");
  assert.deepEqual((await read()).headers, { kind: "old", added: "yes" });

  await button(dialog, "Close").click();
  await shows(region(page, "Message"), "from a colleague");
  await patch({ body: "and again" });
  await shows(region(page, "Message"), "and again");
  await button(page, "Edit").click();
  await field(dialog, "Value of header 2").fill("mine");
  await confirm(page, "Save");
  const { body, headers } = await read();
  assert.deepEqual({ body, headers }, { body: "and again", headers: { kind: "mine", added: "yes" } });
});

test("edits: a header keeps its line breaks", async (t, open) => {
  const { page, read } = await startEditing(t, open, { a: "1\n2", b: "1\r\n2", c: "1\r\n2\n3" });
  for (const n of [1, 2, 3]) {
    await field(page, `Value of header ${n}`).press("Control+End");
    await page.keyboard.type("!");
  }
  await confirm(page, "Save");
  assert.deepEqual((await read()).headers, { a: "1\n2!", b: "1\r\n2!", c: "1\r\n2\n3" });
});
