// A worker on openapi-fetch, with the types that openapi-typescript makes of docs/openapi.yaml.
//
// It produces messages, handles each, acknowledges what succeeded and releases what failed.

import createClient from "openapi-fetch";
import type { components, paths } from "./spillway.js";

type Schemas = components["schemas"];

const wait = 1; // seconds; the timeout of a call must be longer
const timeout = () => AbortSignal.timeout((wait + 30) * 1000);

/** A call that the server refused. */
class CallError extends Error {
  constructor(readonly error: Schemas["Error"]) {
    super(`${error.code}: ${error.message}`);
  }
}

/** The answer of a call; throws the error if it is one. */
async function answered<T>(call: Promise<{ data?: T; error?: Schemas["ErrorAnswer"] }>): Promise<T> {
  const { data, error } = await call;
  if (error) throw new CallError(error.error);
  if (data === undefined) throw new Error("an answer without a body");
  return data;
}

/** Fails at the first delivery of a flaky message. */
function handle(message: Schemas["ClaimedMessage"]): void {
  if (message.body === "flaky" && message.attempt === 1) throw new Error("try again");
}

async function main(baseUrl: string, topic: string): Promise<void> {
  const client = createClient<paths, "application/json">({ baseUrl });
  const path = { topic, subscription: "worker" };
  await answered(client.PUT("/v1/topics/{topic}", { params: { path: { topic } } }));
  await answered(
    client.PUT("/v1/topics/{topic}/subscriptions/{subscription}", { params: { path }, body: { visibility_timeout: 30 } }),
  );

  const messages: Schemas["MessageIn"][] = [
    { key: "c1", body: "good", headers: { kind: "new" } },
    { key: "c2", body: "flaky", headers: { kind: "old" } },
    { body: "refused", ttl: -1 },
  ];
  const produced = await answered(
    client.POST("/v1/topics/{topic}/messages", { params: { path: { topic } }, body: { messages } }),
  );
  if (!("results" in produced)) throw new Error("the answer to an encoded batch");
  produced.results.forEach(({ error }, i) => {
    console.log(`${messages[i]?.body}: ${error ? `${error.code} ${error.details?.field}` : "produced"}`);
  });

  for (;;) {
    const claimed = await answered(
      client.POST("/v1/topics/{topic}/subscriptions/{subscription}/claims", {
        params: { path },
        body: { max_messages: 10, wait },
        signal: timeout(),
      }),
    );
    if (claimed.messages.length === 0) break;
    const receipts = claimed.messages.map((m) => m.receipt);
    await answered(
      client.POST("/v1/topics/{topic}/subscriptions/{subscription}/extend", {
        params: { path },
        body: { receipts, visibility_timeout: 60 },
      }),
    );
    for (const m of claimed.messages) {
      const receipts = [m.receipt];
      let outcome = "acknowledged";
      let settled: Schemas["ReceiptsAnswer"];
      try {
        handle(m);
        settled = await answered(
          client.POST("/v1/topics/{topic}/subscriptions/{subscription}/ack", { params: { path }, body: { receipts } }),
        );
      } catch (e) {
        if (e instanceof CallError) throw e;
        outcome = "released";
        settled = await answered(
          client.POST("/v1/topics/{topic}/subscriptions/{subscription}/release", {
            params: { path },
            body: { receipts, delay: 0, reason: String(e) },
          }),
        );
      }
      const error = settled.results[0]?.error;
      if (error) throw new CallError(error);
      console.log(`${m.key} ${m.headers?.["kind"]} ${m.body} ${m.attempt}: ${outcome}`);
    }
  }

  const missing = await client.GET("/v1/topics/{topic}", { params: { path: { topic: "missing" } } });
  if (missing.error?.error.code === "topic_not_found") console.log("missing: not there");
}

const [url, topic] = process.argv.slice(2);
if (!url || !topic) throw new Error("usage: worker URL TOPIC");
await main(url, topic);
