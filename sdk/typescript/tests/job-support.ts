// A fake job queue with a manual clock, for the tests that count a worker's requests over time.
import type { TestContext } from "node:test";
import { setImmediate as nextTurn } from "node:timers/promises";
import { Client, Consumer, type ConsumerOptions, type Message } from "spillway-mq";
import { advance } from "./clock.js";
import { VISIBILITY } from "./support.js";

export const SERVER = ["results", "jobs", "cancel-poll"];
export const LAMBDA = ["results", "jobs"];

type Fields = Record<string, any>;

export const refusal = (status: number, code: string, retryable = false): Response => Response.json({ error: { code, message: code, retryable } }, { status });

/** Returns a client whose requests get the `responses` in turn. `requests` has their methods, paths and bodies. */
export function scripted(...responses: (Fields | Response)[]) {
  const requests: string[] = [];
  const fetch = async (url: unknown, { method, body }: RequestInit = {}): Promise<Response> => {
    requests.push(`${method} ${`${url}`.replace("http://fake.invalid/v1/topics/", "")} ${body ?? ""}`.trim());
    const response = responses.shift() ?? refusal(400, "unexpected_request");
    return response instanceof Response ? response : Response.json(response);
  };
  return { client: new Client("http://fake.invalid", { fetch, on_warning: () => {} }), requests };
}

/** Lets the SDK finish whatever needs no timer. */
export async function settle(): Promise<void> {
  for (let i = 0; i < 10; i++) await nextTurn();
}

/** Serves the jobs `ids`, which are also their receipts, in the first claim. `log` has the later requests apart from claims. */
export function fakeQueue(t: TestContext, features: string[], ids: string[], { visibility_timeout = VISIBILITY, headers = {} } = {}) {
  t.mock.timers.enable({ apis: ["setTimeout", "setInterval"] });
  const log: [string, Fields][] = [];
  const cancelled = new Set<string>();
  /** Each function responds in place of the queue to the next request to `extend`, unless it returns nothing. */
  const faults: (() => Response | Promise<unknown>)[] = [];
  const [warnings, failures] = [[] as unknown[], [] as unknown[]];
  const unclaimed = [...ids];
  let endPoll: (() => void) | undefined;

  const claim = async ({ ack = [] }: Fields): Promise<Response> => {
    if (ack.length > 0) log.push(["ack", { receipts: ack }]);
    if (unclaimed.length + ack.length === 0) await new Promise<void>((resolve) => (endPoll = resolve));
    const created_at = new Date().toISOString();
    const messages = unclaimed.splice(0).map((id) => ({ id, receipt: id, body: id, headers, attempt: 1, created_at, claim_expires_at: created_at }));
    return Response.json({ messages, acked: ack.map(() => ({})) }, { headers: { "Spillway-Features": features.join(", ") } });
  };
  const outcome = (action: string, request: Fields, receipt: string): Fields => {
    if (request.start) return { receipt, cancelled: cancelled.has(receipt) };
    if (!cancelled.has(receipt)) return {};
    if (request.upload || request.dead_letter || request.results?.some((result: Fields) => result.receipt === receipt)) {
      return { error: { code: "job_cancelled", message: "the job was cancelled" } };
    }
    return action === "extend" ? { cancelled: true } : {};
  };
  const fetch = async (url: unknown, { method, body }: RequestInit = {}): Promise<Response> => {
    if (method === "GET") return Response.json({ config: { visibility_timeout, ordering: "none", backoff: [1] } });
    if (method === "DELETE") return (endPoll?.(), Response.json({ ended: true }));
    const [action, request] = [`${url}`.split("/").at(-1)!, JSON.parse(`${body}`)];
    if (action === "claims") return claim(request);
    log.push([action, request]);
    const fault = action === "extend" && (await faults.shift()?.());
    return fault instanceof Response ? fault : Response.json({ results: request.receipts.map((receipt: string) => outcome(action, request, receipt)) });
  };
  const client = new Client("http://fake.invalid", { fetch });
  const hooks = { warn: (error: unknown) => warnings.push(error), on_failure: (error: unknown) => failures.push(error), stack_traces: false };

  /** Advances the clock, and returns the requests since the last call. */
  const pass = async (seconds: number): Promise<[string, Fields][]> => {
    await settle();
    for (let left = 1000 * seconds; left > 0; left -= 125) {
      advance(0.125);
      t.mock.timers.tick(125);
      await settle();
    }
    return log.splice(0);
  };

  /** The messages whose handlers have started, with the functions that end those. */
  const running: Record<string, { message: Message; finish: (value?: unknown) => void; fail: (error: unknown) => void }> = {};
  const handler = (message: Message): Promise<unknown> => new Promise((finish, fail) => (running[message.id] = { message, finish, fail }));

  const work = async (options: Partial<ConsumerOptions> = {}): Promise<Consumer> => {
    const worker = new Consumer(client, "videos", "workers", { handler, concurrency: Math.max(ids.length, 1), ...hooks, ...options });
    const run = worker.run();
    t.after(async () => {
      worker.stop();
      for (const { finish } of Object.values(running)) finish();
      await pass(0.25);
      await run;
    });
    await settle();
    return worker;
  };
  return { client, hooks, handler, running, work, pass, cancelled, faults, warnings, failures };
}
