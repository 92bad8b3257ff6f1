// The AWS SDK for JavaScript v3 and sqs-consumer on a Spillway server at AWS_ENDPOINT_URL.
import assert from "node:assert/strict";
import { test } from "node:test";
import { QueueDoesNotExist, SQS } from "@aws-sdk/client-sqs";
import { Consumer, type ConsumerOptions } from "sqs-consumer";

const sqs = new SQS({ endpoint: process.env.AWS_ENDPOINT_URL });

async function create(QueueName: string, Attributes = {}): Promise<string> {
  return (await sqs.createQueue({ QueueName, Attributes })).QueueUrl!;
}

async function attributes(QueueUrl: string): Promise<Record<string, string>> {
  return (await sqs.getQueueAttributes({ QueueUrl, AttributeNames: ["All"] })).Attributes!;
}

/** Gives the bodies of the first messages that a consumer has handled and deleted. */
function consume(queueUrl: string, count: number, options: Partial<ConsumerOptions> = {}): Promise<unknown[]> {
  const consumer = Consumer.create({ sqs, queueUrl, handleMessage: async (m) => m, ...options });
  const bodies: unknown[] = [];
  return new Promise<unknown[]>((resolve, reject) => {
    consumer.on("error", reject);
    consumer.on("empty", () => reject(new Error(`only got ${bodies}`)));
    consumer.on("message_processed", (m) => bodies.push(m.Body) === count && resolve(bodies));
    consumer.start();
  }).finally(() => consumer.stop({ abort: true }));
}

test("batch and delay", async () => {
  const QueueUrl = await create("js");
  const Entries = [900, 1, 0, 0].map((DelaySeconds, n) => ({ Id: `${n}`, MessageBody: `🌊${n}`, DelaySeconds }));
  await sqs.sendMessageBatch({ QueueUrl, Entries });
  const bodies = await consume(QueueUrl, 3, { batchSize: 10, handleMessageBatch: async (all) => all });
  assert.deepEqual(bodies.toSorted(), ["🌊1", "🌊2", "🌊3"]);
  const left = await attributes(QueueUrl);
  assert.deepEqual([left.ApproximateNumberOfMessagesDelayed, left.ApproximateNumberOfMessagesNotVisible], ["1", "0"]);
});

test("FIFO", async () => {
  const QueueUrl = await create("js.fifo", { FifoQueue: "true", ContentBasedDeduplication: "true" });
  for (const MessageBody of "abac") await sqs.sendMessage({ QueueUrl, MessageBody, MessageGroupId: "g" });
  assert.deepEqual(await consume(QueueUrl, 3, { suppressFifoWarning: true }), ["a", "b", "c"]);
});

test("failure and dead letter", async (t) => {
  const dead = await create("js-dead");
  const policy = { deadLetterTargetArn: (await attributes(dead)).QueueArn, maxReceiveCount: 2 };
  const queueUrl = await create("js-failing", { RedrivePolicy: JSON.stringify(policy) });
  await sqs.sendMessage({ QueueUrl: queueUrl, MessageBody: "poison" });
  const handleMessage = t.mock.fn(() => Promise.reject(new Error("never succeeds")));
  const failing = Consumer.create({ sqs, queueUrl, handleMessage, terminateVisibilityTimeout: true });
  t.after(() => failing.stop({ abort: true }));
  failing.start();
  assert.deepEqual(await consume(dead, 1), ["poison"]);
  assert.equal(handleMessage.mock.callCount(), 2);
});

test("errors have their types", () => assert.rejects(sqs.getQueueUrl({ QueueName: "missing" }), QueueDoesNotExist));
