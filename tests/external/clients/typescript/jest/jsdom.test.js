/** @jest-environment jsdom */
// The build for browsers in jsdom, which lacks TextEncoder, fetch and Web Crypto.
const { webcrypto } = require("node:crypto");
const { TextEncoder } = require("node:util");
const { Client, digest, sigV4 } = require("spillway-mq");

const fetch = async () => ({ ok: true, status: 200, headers: new Headers(), text: async () => '{"mocked": true}' });

test("the package works with only a mock of fetch", async () => {
  expect(await new Client("http://127.0.0.1", { fetch }).call("POST", "/", {})).toEqual({ mocked: true });
  expect(await digest(Uint8Array.of(97))).toEqual({ size: 1, checksum: "crc32c:c1d04330", md5: "DMF1ucDxtqgxw5niaXcmYQ==" });
});

test("it signs once the missing APIs are provided", async () => {
  globalThis.TextEncoder = TextEncoder;
  Object.defineProperty(crypto, "subtle", { value: webcrypto.subtle });
  const sign = sigV4({ region: "eu-west-1", credentials: () => ({ accessKeyId: "key", secretAccessKey: "secret" }) });
  expect((await sign("GET", "http://127.0.0.1/", {})).authorization).toMatch(/^AWS4-HMAC-SHA256 Credential=key\/.*Signature=\w{64}$/);
});
