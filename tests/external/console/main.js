// All tests run in this one process, so that they share a browser. The arguments name the test files; the default is all.
import { readdir } from "node:fs/promises";
import { runAll } from "./support/browser.js";

const named = process.argv.slice(2);
for (const file of named.length > 0 ? named : await readdir(new URL(".", import.meta.url))) {
  if (file.endsWith(".test.js")) await import(`./${file}`);
}
await runAll();
