// The CRC32C and the MD5 of a body.
import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { Readable } from "node:stream";
import { test } from "node:test";
import { digest } from "spillway-mq";
import { onePiece, web } from "./transfer-support.js";

function bitwiseChecksum(bytes: Uint8Array): string {
  let crc = ~0;
  for (const byte of bytes) {
    crc ^= byte;
    for (let bit = 0; bit < 8; bit++) crc = (crc >>> 1) ^ (crc & 1 ? 0x82f63b78 : 0);
  }
  return `crc32c:${(~crc >>> 0).toString(16).padStart(8, "0")}`;
}

test("the checksum has the standard's check value", async () => {
  assert.equal((await digest("123456789")).checksum, "crc32c:e3069283");
});

for (const [name, compute] of [["Node.js", digest], ["a browser", web.digest]] as const) {
  test(`in ${name}, the checksums are right for every length, alignment and division into chunks`, async () => {
    for (const size of [...Array(140).keys(), 600_000]) {
      const bytes = onePiece.subarray(size % 7, (size % 7) + size);
      const want = { size, checksum: bitwiseChecksum(bytes), md5: createHash("md5").update(bytes).digest("base64") };
      assert.deepEqual(await compute(bytes), want);
      assert.deepEqual(await compute(Readable.from([bytes.subarray(0, size / 3), bytes.subarray(size / 3)]), { size }), want);
    }
  });
}
