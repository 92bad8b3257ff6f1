// What the tests of functions and webhooks share: a trigger whose target is on the loopback interface.
import { createHmac } from "node:crypto";
import { once } from "node:events";
import http from "node:http";
import type { AddressInfo } from "node:net";
import { json } from "node:stream/consumers";
import type { TestContext } from "node:test";
import { type BatchResponse, type ClientOptions, type Message, read, type SubscriptionConfig, type TriggerConfig } from "spillway-mq";
import { fromNow } from "./clock.js";
import { collect, setUp, until } from "./support.js";

export const SECRET = `whsec_${Buffer.alloc(32, 1).toString("base64")}`;
/** In seconds. No call of a trigger times out by accident. */
export const CALL_TIMEOUT = 600;
export const ASYNC: TriggerConfig = { mode: "async", job_timeout: 600 };

export type Event = { Records: Record<string, any>[] };

/** Serves a listener until the test ends, and returns its URL. */
export async function serve(t: TestContext, listener: http.RequestListener): Promise<string> {
  const server = http.createServer(listener);
  server.keepAliveTimeout = 0;
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => server.close().closeAllConnections());
  return `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
}

/** Creates a topic whose subscription has a dead-letter topic. `options` make a target use the client that records its requests. */
export async function setUpTrigger(t: TestContext, config: SubscriptionConfig = {}, subscription = "s", clientOptions: ClientOptions = {}) {
  const dead = await setUp();
  const fixture = await setUp({ dead_letter_topic: dead.topic, max_deliveries: 5, ...config }, clientOptions);
  const { client, topic, producer, warnings } = fixture;
  if (subscription !== "s") await client.createSubscription(topic, subscription, config);
  const failures: unknown[] = [];
  const options = { client, warn: (error: unknown) => warnings.push(error), on_failure: (error: unknown) => failures.push(error) };

  /** Sends the producer's messages, and then makes the listener the trigger's target. */
  const attach = async (listener: http.RequestListener, trigger: TriggerConfig = {}): Promise<void> => {
    await producer.flush();
    t.after(() => client.deleteTrigger(topic, subscription));
    await client.setTrigger(topic, subscription, { webhook: { url: await serve(t, listener), secret: SECRET }, timeout: CALL_TIMEOUT, ...trigger });
  };

  /** Stands in for Lambda's queue of events: it accepts jobs, and the returned function waits for the next event. */
  const queueEvents = async (trigger: TriggerConfig = {}): Promise<() => Promise<Event>> => {
    const events: Event[] = [];
    const accept: http.RequestListener = async (request, response) => {
      events.push((await json(request)) as Event);
      response.writeHead(202).end();
    };
    await attach(accept, { ...ASYNC, ...trigger });
    return () => until(() => events.length > 0).then(() => events.shift()!);
  };

  /** Stands in for a synchronous invocation, and returns the bodies that each response lists as failed. */
  const invoke = async (handler: (event: Event) => Promise<BatchResponse>): Promise<string[][]> => {
    const failed: string[][] = [];
    const call: http.RequestListener = async (request, response) => {
      const event = (await json(request)) as Event;
      const result = await handler(event);
      failed.push(result.batchItemFailures.map((item) => event.Records.find((record) => record.messageId === item.itemIdentifier)!.body));
      response.end(JSON.stringify(result));
    };
    await attach(call, { batch_size: 10, concurrency: 1 });
    return failed;
  };

  const status = async () => (await client.getSubscription(topic, subscription)).status;
  const drained = (): Promise<void> => until(() => status().then(({ ready, in_flight, delayed }) => ready + in_flight + delayed === 0));
  const deadLetter = async (): Promise<Message> => {
    await until(async () => (await dead.bodies()).length > 0);
    return (await collect(read(client, dead.topic)))[0]!;
  };
  return { ...fixture, options, failures, attach, queueEvents, invoke, status, drained, deadLetter };
}

/** Returns an event of a synchronous trigger, for tests that need no server. */
export function eventOf(...records: Record<string, any>[]): Event {
  const complete = records.map(({ attributes, ...fields }: Record<string, any>, i: number) => ({
    messageId: `m${i}`,
    receiptHandle: "receipt",
    body: "",
    eventSourceARN: "arn:aws:sqs:us-east-1:000000000000:orders",
    attributes: { SpillwaySubscription: "billing", SentTimestamp: "1798685257577", ApproximateReceiveCount: "1", ...attributes },
    ...fields,
  }));
  return { Records: complete };
}

/** Returns a POST request with the signature that a trigger would add. `age` is in seconds. */
export function signed(event: unknown, { secret = SECRET, age = 0 } = {}): { method: string; body: string; headers: Record<string, string> } {
  const body = typeof event === "string" ? event : JSON.stringify(event);
  const timestamp = `${Math.floor(fromNow(-age).getTime() / 1000)}`;
  const mac = createHmac("sha256", Buffer.from(secret.slice("whsec_".length), "base64")).update(`msg_1.${timestamp}.${body}`);
  const headers = { "webhook-id": "msg_1", "webhook-timestamp": timestamp, "webhook-signature": `v1,${mac.digest("base64")}` };
  return { method: "POST", body, headers };
}

/** A handler that runs until it is cancelled. */
export async function untilCancelled({ signal }: Message): Promise<void> {
  if (!signal.aborted) await once(signal, "abort");
}

/** Sets or removes SPILLWAY_ENDPOINT while `create` runs. */
export function withEndpoint<T>(endpoint: string | undefined, create: () => T): T {
  const before = process.env.SPILLWAY_ENDPOINT;
  if (endpoint) process.env.SPILLWAY_ENDPOINT = endpoint;
  else delete process.env.SPILLWAY_ENDPOINT;
  try {
    return create();
  } finally {
    process.env.SPILLWAY_ENDPOINT = before;
  }
}
