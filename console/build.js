// Bundles the console into the directory given as the argument, by default the one that the Go package embeds.
// The output depends only on the sources and the pinned packages.
import { cpSync, readFileSync, rmSync } from "node:fs";
import { buildSync } from "esbuild";

const outdir = process.argv[2] ?? "../internal/console/dist";
const preactLicense = readFileSync("node_modules/preact/LICENSE", "utf8").trim();

rmSync(outdir, { recursive: true, force: true });
cpSync("static", outdir, { recursive: true });
buildSync({
  entryPoints: [
    { in: "src/main.tsx", out: "console" },
    { in: "src/styles/index.css", out: "console" },
  ],
  outdir,
  bundle: true,
  minify: true,
  target: "es2024",
  // Line breaks keep the diffs of the committed bundle small enough for tools to display.
  lineLimit: 500,
  banner: { js: `/*! The Spillway console is licensed under Apache-2.0. It includes Preact:\n\n${preactLicense}\n*/` },
  logLevel: "warning",
});
