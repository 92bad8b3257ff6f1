// Finds the parts of the page by role and name.
import { readFile } from "node:fs/promises";
import { tokens } from "./server.js";

/** Returns the URL of a view. */
export const view = (server, path = "") => `${server.url}/console/#/${path}`;

export const button = (within, name) => within.getByRole("button", { name, exact: true });
export const link = (within, name) => within.getByRole("link", { name, exact: true });
export const field = (within, name) => within.getByLabel(name, { exact: true });
export const region = (within, name) => within.getByRole("region", { name, exact: true });
export const heading = (page, name) => page.getByRole("heading", { level: 1, name, exact: true });
export const table = (page, name) => page.getByRole("table", { name, exact: true });

/** Returns the rows of a table, without its header. */
export const rows = (page, name) =>
  table(page, name)
    .getByRole("row")
    .filter({ has: page.getByRole("cell") });

/** Waits until the text is shown within a page or an element. */
export const shows = (within, text) => within.getByText(text).first().waitFor();

/** Waits until a labelled value matches a regular expression. */
export const showsFact = (within, label, value) =>
  within
    .locator("dl > div")
    .filter({ hasText: new RegExp(`^${label}${value}$`) })
    .waitFor();

/** Presses the button Download within an element, and returns the file that the browser has saved. */
export async function download(page, within) {
  const [file] = await Promise.all([page.waitForEvent("download"), button(within, "Download").click()]);
  return readFile(await file.path());
}

/** Opens another view in the same page, and waits until it has loaded and shows the text. */
export async function visit(page, path, text) {
  await page.goto(new URL(`#/${path}`, page.url()).href);
  await shows(page.getByRole("main"), text);
  await page.getByRole("img", { name: "Loading" }).first().waitFor({ state: "detached" });
}

/** Signs in with the server's token for a right. */
export async function signIn(page, right) {
  await field(page, "Token").fill(tokens[right]);
  await button(page, "Sign in").click();
  await button(page, "Sign out").waitFor();
}

/** Presses the button of the open dialog, and waits until the action has succeeded. */
export async function confirm(page, name) {
  await button(page.getByRole("dialog"), name).click();
  await page.getByRole("dialog").waitFor({ state: "hidden" });
}
