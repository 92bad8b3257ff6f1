// Tests the functions that must not alter what users wrote. The views are tested in a browser; see tests/external/console.
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { test } from "node:test";
import { bytes, duration, exactDuration, exactSize } from "../src/lib/format";
import { indentJson } from "../src/lib/json";
import { command, quote } from "../src/lib/shell";
import { sparklinePoints } from "../src/lib/sparkline";
import { bytesOf, codePoints, decodeText, hexDump, invisible } from "../src/lib/text";

const indented = (source, truncated) =>
  indentJson(source, truncated)
    ?.map((token) => token.text)
    .join("");

test("indenting JSON keeps large numbers, duplicate keys and escapes", () => {
  const source = String.raw`{"id":18446744073709551615,"id":1.10E+2, "s":"\u00e9\/\" ,{","a":[[],{},null]}`;
  const lines = ["{", '  "id": 18446744073709551615,', '  "id": 1.10E+2,', String.raw`  "s": "\u00e9\/\" ,{",`];
  assert.equal(indented(source), [...lines, '  "a": [', "    [],", "    {},", "    null", "  ]", "}"].join("\n"));
});

test("text that is not JSON is not indented", () => {
  for (const source of ["", "hello", "1 2", "[1 2]", "[1,]", "[1}", '{"a"}', '{"a":}', "{1:2}", "{},{}", "{} x", "[1", "\ufeff{}"]) {
    assert.equal(indented(source), undefined, source);
  }
});

test("truncated JSON keeps its incomplete end", () => {
  assert.equal(indented('{"a":"unfini', true), '{\n  "a": "unfini');
});

test("deep nesting and long strings give bounded output", () => {
  assert.ok(indented("[".repeat(100_000), true).length < 6_000_000);
  const long = `"${"\\n".repeat(500_000)}"`;
  assert.equal(indented(long), long);
});

test("a shell reads each quoted word unchanged", () => {
  const words = [
    "",
    "plain",
    "a b",
    "it's",
    "$HOME `id` $(id) !x",
    "~",
    "*",
    "a\\b",
    "two\nlines\n",
    "\t\r\x1b[201~\x03",
    "é\u202e%s",
    "#x",
  ];
  const output = execFileSync("sh", ["-c", `printf '%s\\0' ${words.map(quote).join(" ")}`], { encoding: "utf8" });
  assert.deepEqual(output.split("\0").slice(0, -1), words);
  assert.doesNotMatch(words.map(quote).join(), /(?!\n)[\p{Cc}\p{Cf}]/u);
});

test("a command repeats, omits and orders its flags", () => {
  const flags = { header: ["a=1", "b=2 3"], all: true, fair: false, key: undefined, body: "" };
  assert.equal(command("produce", ["t", undefined], flags), "spillway produce t --header a=1 --header 'b=2 3' --all --body ''");
  assert.equal(command("purge", ["-t"], { all: true }), "spillway purge --all -- -t");
  assert.equal(command("redrive", ["list"]), "spillway redrive -- list");
  assert.equal(command("produce", ["t"], { header: ["a=\0"] }), "");
});

test("invisible characters are shown as code points", () => {
  assert.equal("a\u202eb\u200b\r\n\té".replace(invisible, codePoints), "a‹U+202E›b‹U+200B›‹U+000D›\n\té");
});

test("joiners are shown only where the spelling has none", () => {
  for (const text of ["می\u200cروم", "क्\u200dष", "👩🏽\u200d💻", "❤\ufe0f\u200d🔥", "1\ufe0f\u20e3"])
    assert.equal(text.replace(invisible, codePoints), text);
  assert.equal("ad\u200dmin 1\ufe0f م\u200c\u200c".replace(invisible, codePoints), "ad‹U+200D›min 1‹U+FE0F› م\u200c‹U+200C›");
});

test("decoding keeps a byte order mark, and rejects invalid UTF-8", () => {
  assert.equal(decodeText(bytesOf("\ufeffa")), "\ufeffa");
  assert.equal(decodeText(bytesOf(undefined, "Yf8=")), undefined);
  assert.equal(decodeText(Uint8Array.of(0x61, 0xc3)), undefined);
  assert.equal(decodeText(Uint8Array.of(0x61, 0xc3), true), "a");
});

test("a hex dump shows offsets, bytes and ASCII", () => {
  assert.equal(hexDump(bytesOf("0123456789abcdef\0é")).split("\n")[1], `00010  ${"00 c3 a9".padEnd(47)}  ...`);
});

test("durations and sizes use readable units", () => {
  assert.deepEqual([0, 0.25, 59.6, 3605, 7500, 90_000].map(duration), ["0s", "250ms", "1m", "1h", "2h 5m", "1d 1h"]);
  assert.deepEqual([0, 1023, 1536, 1 << 20].map(bytes), ["0 B", "1023 B", "1.5 KiB", "1 MiB"]);
});

test("settings are not rounded", () => {
  const durations = { "0s": 0, "250ms": 0.25, "1.5s": 1.5, "1m30s": 90, "1h": 3600, "1h0m1s": 3601, "24h30m": 88_200, "7d": 604_800 };
  for (const [text, seconds] of Object.entries(durations)) assert.equal(exactDuration(seconds), text);
  assert.deepEqual([1500, 65_536, 1e11, 2 ** 30].map(exactSize), ["1500B", "64KiB", "100GB", "1GiB"]);
});

test("a small chart shows the growth of a large backlog, and no past that it has not seen", () => {
  const rounded = (...args) => sparklinePoints(...args).map((point) => point.map(Math.round).join());
  assert.deepEqual(rounded([]), []);
  assert.deepEqual(rounded([0]), ["100,23"]);
  assert.deepEqual(rounded([5000, 5020, 5040]), ["78,23", "89,13", "100,3"]);
  assert.deepEqual(rounded([5000, 5001]), ["89,14", "100,12"]);
  assert.deepEqual(rounded([5000, 5040], true), ["89,7", "100,7"]);
});
