// SNS subscriptions are shown by their endpoints, with their diagnosis.
import assert from "node:assert/strict";
import { once } from "node:events";
import { readFile, writeFile } from "node:fs/promises";
import { createServer } from "node:http";
import { join } from "node:path";
import { json } from "node:stream/consumers";
import { screenshot, test } from "./support/browser.js";
import { button, confirm, heading, link, region, shows, view, visit } from "./support/page.js";
import { eventually, Server } from "./support/server.js";

async function sns(server, parameters) {
  const body = new URLSearchParams({ TopicArn: "arn:aws:sns:us-east-1:000000000000:orders", ...parameters });
  const response = await fetch(server.url, { method: "POST", body });
  assert(response.ok, await response.text());
}

test("sns: dropped messages are shown until they are dismissed", async (t, open) => {
  const subscriptions = { billing: { FilterPolicy: { kind: ["paid"] }, RedrivePolicy: { deadLetterTargetArn: "failed" } } };
  const server = await Server.start(t, {
    settings: { queues: { billing: {}, failed: {} }, "sns-topics": { orders: { subscriptions }, unused: {} } },
  });
  await sns(server, { Action: "Subscribe", Protocol: "sqs", Endpoint: "arn:aws:sqs:us-east-1:000000000000:missing" });
  await sns(server, { Action: "Publish", Message: "one" });
  const page = await open(view(server), {});
  await shows(page, "Messages lost");
  await shows(page, "SNS topic");
  await screenshot(page, "sns overview");
  assert.match(await (await fetch(`${server.url}/metrics`)).text(), /spillway_subscription_problem{.*"dropped"/);
  await link(page, "sqs:missing").click();
  await heading(page, "sqs:missing").waitFor();
  await shows(region(page, "Diagnosis"), "the queue does not exist");
  await screenshot(page, "sns dropped");
  await button(page, "Dismiss").click();
  await confirm(page, "Dismiss");
  await button(region(page, "Diagnosis"), "Dismiss").waitFor({ state: "detached" });
  await shows(region(page, "Diagnosis"), "The subscribed queue does not exist");
  await sns(server, { Action: "Publish", Message: "two" });
  await shows(region(page, "Diagnosis"), "dropped 1 message");
  await visit(page, "topics/orders.sns/triggers", "2 dropped");
  await screenshot(page, "sns triggers");
  assert.match(await server.shell("spillway trigger list 2>&1"), /sqs:missing.*dropped 2 messages/);
  await visit(page, "topics/orders.sns", "Open segments");
  await link(page, "sqs:billing").click();
  await heading(page, "sqs:billing").waitFor();
  await link(page, "Settings").click();
  await shows(page, '{"kind":["paid"]}');
  await screenshot(page, "sns settings");
  await link(page, "Dead letters").click();
  await shows(page, "A message moves to failed if it cannot be delivered");

  await server.shell("spillway topic delete billing --yes");
  const kind = "MessageAttributes.entry.1";
  const paid = { [`${kind}.Name`]: "kind", [`${kind}.Value.DataType`]: "String", [`${kind}.Value.StringValue`]: "paid" };
  await sns(server, { Action: "Publish", Message: "three", ...paid });
  await link(page, "Status").click();
  await link(page, "Inspect the failed messages").click();
  await shows(region(page, "Dead letters by pattern"), "the queue does not exist");
  await screenshot(page, "sns dead letters");
});

test("sns: an endpoint that a reload adds is unconfirmed until it confirms", async (t, open) => {
  const received = [];
  const receiver = createServer(async (request, response) => {
    received.push(await json(request));
    response.end();
  }).listen(0, "127.0.0.1");
  await once(receiver, "listening");
  t.after(() => receiver.close());
  const host = `127.0.0.1:${receiver.address().port}`;
  const server = await Server.start(t, { settings: { "log-level": "info" } });
  const file = join(server.folder, "spillway.yaml");
  const config = JSON.parse(await readFile(file));
  config["sns-topics"] = { orders: { subscriptions: { [`http://user:hush@${host}/hook`]: {} } } };
  await writeFile(file, JSON.stringify(config));
  await server.shell("spillway serve --config spillway.yaml --check");
  server.program.reload();
  await eventually(() => assert.equal(received.length, 1, server.program.log));
  await server.shell("spillway serve --config spillway.yaml --check");

  const page = await open(view(server), {});
  await link(page, `http://${host}/hook`).click();
  await shows(region(page, "Diagnosis"), "has not confirmed");
  await page.setViewportSize({ width: 390, height: 800 });
  await screenshot(page, "sns unconfirmed phone");
  assert.equal(new URL(received[0].SubscribeURL).origin, server.url);
  assert((await fetch(received[0].SubscribeURL)).ok);
  await shows(page, "No problems found.");
  assert.equal(received.length, 1, "a dry run must send nothing");
  assert.doesNotMatch(server.program.log, /hush|\/hook/);
});
