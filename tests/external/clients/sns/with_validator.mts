// AWS's sns-validator on the messages of a Spillway server at AWS_ENDPOINT_URL, which must use HTTPS.
// TLS_CERT and TLS_KEY name the files of a certificate that the server trusts.
import assert from "node:assert/strict";
import { createVerify } from "node:crypto";
import { on, once } from "node:events";
import { readFileSync } from "node:fs";
import { createServer } from "node:https";
import type { AddressInfo } from "node:net";
import { text } from "node:stream/consumers";
import { test } from "node:test";
import { promisify } from "node:util";
import { SNS } from "@aws-sdk/client-sns";
import { SQS } from "@aws-sdk/client-sqs";
import MessageValidator from "sns-validator";

const endpoint = process.env.AWS_ENDPOINT_URL!;
const sns = new SNS({ endpoint });
const sqs = new SQS({ endpoint });
const validator = new MessageValidator(new RegExp(`^${new URL(endpoint).host.replaceAll(".", "\\.")}$`));
const validate = promisify(validator.validate.bind(validator));
const Message = 'two\nlines, "größe" <&> \u2028 🌊';

/** Expects the validator to accept an envelope, and to reject it once its message is changed. */
async function verify(body: string, version: string): Promise<Record<string, string>> {
  await validate(body);
  const envelope = JSON.parse(body);
  assert.equal(envelope.SignatureVersion, version);
  await assert.rejects(validate({ ...envelope, Message: "changed" }), /signature is invalid/);
  return envelope;
}

/** Verifies the fields that SNS documents. sns-validator 0.3.5 cannot, because it leaves out the Token of this type. */
async function verifyUnsubscribeConfirmation(body: string): Promise<Record<string, string>> {
  const envelope = JSON.parse(body);
  const verifier = createVerify(envelope.SignatureVersion === "1" ? "RSA-SHA1" : "RSA-SHA256");
  for (const name of ["Message", "MessageId", "SubscribeURL", "Timestamp", "Token", "TopicArn", "Type"]) {
    verifier.update(`${name}\n${envelope[name]}\n`);
  }
  assert.ok(verifier.verify(await (await fetch(envelope.SigningCertURL)).text(), envelope.Signature, "base64"));
  return envelope;
}

for (const SignatureVersion of ["1", "2"]) {
  test(`version ${SignatureVersion} in a queue`, async () => {
    const Name = `queue-${SignatureVersion}`;
    const { TopicArn } = await sns.createTopic({ Name, Attributes: { SignatureVersion } });
    const { QueueUrl } = await sqs.createQueue({ QueueName: Name });
    const { Attributes } = await sqs.getQueueAttributes({ QueueUrl, AttributeNames: ["QueueArn"] });
    await sns.subscribe({ TopicArn, Protocol: "sqs", Endpoint: Attributes!.QueueArn });
    for (const Subject of [undefined, "news"]) {
      await sns.publish({ TopicArn, Message, Subject });
      const { Messages } = await sqs.receiveMessage({ QueueUrl, WaitTimeSeconds: 20, VisibilityTimeout: 600 });
      const envelope = await verify(Messages![0].Body!, SignatureVersion);
      assert.deepEqual([envelope.Message, envelope.Subject], [Message, Subject]);
    }
  });

  test(`version ${SignatureVersion} at an HTTPS subscriber`, { timeout: 60_000 }, async (t) => {
    const subscriber = createServer(
      { cert: readFileSync(process.env.TLS_CERT!), key: readFileSync(process.env.TLS_KEY!) },
      async (request, response) => {
        subscriber.emit("body", await text(request));
        response.end();
      },
    );
    const bodies = on(subscriber, "body");
    const next = async () => verify((await bodies.next()).value![0], SignatureVersion);
    await once(subscriber.listen(0, "127.0.0.1"), "listening");
    t.after(() => subscriber.close().closeAllConnections());

    const { TopicArn } = await sns.createTopic({ Name: `https-${SignatureVersion}`, Attributes: { SignatureVersion } });
    const Endpoint = `https://127.0.0.1:${(subscriber.address() as AddressInfo).port}/`;
    await sns.subscribe({ TopicArn, Protocol: "https", Endpoint });
    const { SubscribeURL } = await next();
    assert.equal(new URL(SubscribeURL).origin, endpoint);
    assert.match(await (await fetch(SubscribeURL)).text(), /<SubscriptionArn>arn:aws:sns:/);

    await sns.publish({ TopicArn, Message, Subject: "news" });
    const notification = await next();
    assert.equal(notification.Message, Message);

    const SubscriptionArn = new URL(notification.UnsubscribeURL).searchParams.get("SubscriptionArn")!;
    await sns.unsubscribe({ SubscriptionArn });
    const { Type, Token } = await verifyUnsubscribeConfirmation((await bodies.next()).value![0]);
    assert.equal(Type, "UnsubscribeConfirmation");
    assert.equal((await sns.confirmSubscription({ TopicArn, Token })).SubscriptionArn, SubscriptionArn);
    await sns.publish({ TopicArn, Message: "restored" });
    assert.equal((await next()).Message, "restored");
  });
}
