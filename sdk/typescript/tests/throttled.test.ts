// Sends that the server throttles wholly or partly.
import assert from "node:assert/strict";
import { test, type TestContext } from "node:test";
import { Client, Producer } from "spillway-mq";
import { holdTimers } from "./clock.js";
import { proxy, token, until } from "./support.js";

type Reply = [status: number, headers: Record<string, number>, body: object];

const throttled = { error: { code: "throttled", message: "wait", retryable: true } };
const refusal = (seconds: number): Reply => [429, { "retry-after": seconds }, throttled];
const partial = (...results: object[]): Reply => [200, {}, { results }];

/** Creates a topic whose first sends get `replies`. `attempts` has the URL of each send. */
async function script(t: TestContext, ...replies: Reply[]) {
  const attempts: string[] = [];
  const url = await proxy(t, (request, response, forward) => {
    if (!/\/(messages|references|named)(\?|$)/.test(request.url!)) return forward();
    attempts.push(request.url!);
    const reply = replies.shift();
    if (!reply) return forward();
    const [status, headers, body] = reply;
    return response.writeHead(status, headers).end(JSON.stringify(body));
  });
  const [client, topic] = [new Client(url, { token }), crypto.randomUUID()];
  await client.createTopic(topic, { delays: "allowed" });
  return { client, topic, attempts };
}

const sends: Record<string, (client: Client, topic: string) => Promise<unknown>> = {
  inline: (client, topic) => new Producer(client, topic).send("a"),
  delayed: (client, topic) => new Producer(client, topic).send("a", { delay: 60 }),
  "large body": (client, topic) => new Producer(client, topic).send(new Uint8Array(2 << 20)),
  reference: async (client, topic) => client.reference(topic, await client.upload(topic, "a")),
  replace: (client, topic) => client.replaceNamed(topic, "name", "a", { delay: 60 }),
};

for (const [name, send] of Object.entries(sends)) {
  test(`a throttled send waits for Retry-After: ${name}`, async (t) => {
    const { client, topic, attempts } = await script(t, refusal(7));
    const timers = holdTimers(7);
    const pause = () => timers().find(({ seconds }) => seconds < 8); // the longer timers are timeouts
    const sent = send(client, topic);
    await until(() => pause() || attempts.length > 1);
    assert.equal(attempts.length, 1);
    pause()!.fire();
    await sent;
    assert.equal(attempts.length, 2);
  });
}

for (const [name, second, want] of [
  ["retries are refused", refusal(0), ["a", "throttled"]],
  ["a stored message is throttled", partial(throttled, { id: "b" }), ["a", "b"]],
] as const) {
  test(`a producer keeps the IDs of earlier attempts if ${name}`, async (t) => {
    // The last wait exceeds retry_for, so the producer gives up.
    const { client, topic } = await script(t, partial({ id: "a" }, throttled), second, refusal(600));
    const producer = new Producer(client, topic);
    const outcomes = await Promise.allSettled([producer.send("a"), producer.send("b")]);
    assert.deepEqual(outcomes.map((outcome) => (outcome.status === "fulfilled" ? outcome.value.id : outcome.reason.code)), want);
  });
}
