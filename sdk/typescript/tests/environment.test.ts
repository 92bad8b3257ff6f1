// The address and token that a client takes from the environment.
import assert from "node:assert/strict";
import { test } from "node:test";
import { Client, type ClientOptions } from "spillway-mq";

const echo = async (url: string, { headers }: RequestInit): Promise<Response> =>
  Response.json({ seen: `${url} ${new Headers(headers).get("authorization")?.split("/")[0]}` });

/** Returns where a client sends a request, and with which credentials. The request goes no further than the option `fetch`. */
async function destination(env: Record<string, string>, endpoint?: string, options: ClientOptions = {}): Promise<string> {
  process.env = env;
  return (await new Client(endpoint, { fetch: echo, ...options }).call<{ seen: string }>("GET", "/")).seen;
}

const ENV = { SPILLWAY_ENDPOINT: "http://127.0.0.1:1", SPILLWAY_TOKEN: "env" };

test("a client without an address takes it from the environment, with its token", async () => {
  assert.equal(await destination(ENV), "http://127.0.0.1:1/ Bearer env");
  assert.equal(await destination({ ...ENV, SPILLWAY_TOKEN: "" }), "http://127.0.0.1:1/ undefined");
});

test("the environment's token goes to no other address", async () => {
  assert.equal(await destination(ENV, "http://127.0.0.1:2"), "http://127.0.0.1:2/ undefined");
  assert.equal(await destination({ ...ENV, SPILLWAY_ENDPOINT: "" }), "http://127.0.0.1:8080/ undefined");
});

test("given credentials replace the environment's token", async () => {
  assert.equal(await destination(ENV, undefined, { token: "own" }), "http://127.0.0.1:1/ Bearer own");
  assert.equal(await destination(ENV, undefined, { sign: () => ({ authorization: "signed" }) }), "http://127.0.0.1:1/ signed");
  assert.equal(await destination(ENV, undefined, { iam: async () => ({ authorization: "iam" }) }), "http://127.0.0.1:1/ iam");
});

test("a function with a grant signs its requests to the environment's address", async () => {
  const url = "https://abc.execute-api.eu-west-1.amazonaws.com";
  const env = { SPILLWAY_ENDPOINT: url, AWS_ACCESS_KEY_ID: "key", AWS_SECRET_ACCESS_KEY: "secret" };
  assert.equal(await destination(env), `${url}/ AWS4-HMAC-SHA256 Credential=key`);
});

test("an environment that may not be read counts as empty", async () => {
  const forbidden = new Proxy({}, { get: (_, name) => (String(name).startsWith("SPILLWAY") ? assert.fail("not permitted") : undefined) });
  assert.equal(await destination(forbidden), "http://127.0.0.1:8080/ undefined");
});
