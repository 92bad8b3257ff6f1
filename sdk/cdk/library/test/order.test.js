const assert = require('node:assert/strict');
const { test } = require('node:test');
const { CfnResource, Duration, NestedStack, Stack, Stage } = require('aws-cdk-lib');
const { Template } = require('aws-cdk-lib/assertions');
const { Deployment, JobQueue, Right, SpillwayEventSource, Subscription, Topic, TriggerMode } = require('..');
const { OwnDeployment, declarationsOf, newApp, newFunction, newRole, newService, resourcesOf, triggersOf, warningsOf } = require('./support');

/** Returns the logical IDs that CloudFormation finishes before it starts on a resource. It fails if the template has a cycle. */
function before(stack, id) {
  const { Resources } = Template.fromStack(stack).toJSON();
  const found = new Set([id]);
  for (const each of found) {
    const text = JSON.stringify(Resources[each]);
    Object.keys(Resources).filter((other) => text.includes(`"${other}"`) || text.includes(`{${other}.`)).forEach((other) => found.add(other));
  }
  return [...found].slice(1);
}

function assertBefore(stack, earlier, later) {
  assert.deepEqual(earlier.filter((id) => !before(stack, later).includes(id)), [], `${later} must wait for these`);
}

function newDeployment() {
  const stack = new Stack(newApp(), 'Queue');
  return { app: stack.node.root, stack, deployment: new OwnDeployment(stack, 'Spillway') };
}

/** Synthesizes the app, and returns the stacks that the CDK deploys before one. */
function stacksBefore(stack) {
  const artifact = Stage.of(stack).synth().getStackArtifact(stack.artifactId);
  return artifact.dependencies.map(({ id }) => id).filter((id) => !id.endsWith('.assets')).toSorted();
}

const warningOf = (fn) => warningsOf(fn.node.defaultChild).join();

for (const [how, grant] of Object.entries({
  'its topic': ({ orders, fn }) => orders.grantSend(fn),
  'its role': ({ orders, fn }) => orders.grantSend(fn.role),
  'an alias': ({ orders, fn }) => orders.grantSend(fn.addAlias('live')),
  'a reference': ({ stack, deployment, fn }) => Topic.fromName(stack, 'Same', deployment, 'shop.orders').grantSend(fn),
  'a subscription': ({ orders, fn }) => orders.addSubscription('billing').grantConsume(fn),
  'a prefix': ({ deployment, fn }) => deployment.grant(fn, Right.SEND, 'shop.*'),
  'all topics': ({ deployment, fn }) => deployment.grant(fn, Right.SEND, '*'),
  'a route': ({ deployment, fn }) => deployment.grantRoutes(fn, 'POST /v1/topics/shop.orders/messages'),
})) {
  test(`a function with a grant through ${how} waits for the topic, the API and its record`, () => {
    const { stack, deployment } = newDeployment();
    const fn = newFunction(stack, 'Checkout');
    grant({ stack, deployment, fn, orders: new Topic(stack, 'Orders', { deployment, name: 'shop.orders' }) });
    assertBefore(stack, [declarationsOf(stack).id, 'Route', 'Ready', resourcesOf(stack, 'AWS::SSM::Parameter')[0].id], 'Checkout');
  });
}

test('a function waits for the API even if the app does not declare its topic, and for no other topic', () => {
  const { stack, deployment } = newDeployment();
  const other = new Topic(stack, 'Other', { deployment, name: 'orders.other' });
  Topic.fromName(stack, 'Orders', other.deployment, 'orders').grantSend(newFunction(stack, 'Checkout'));
  assertBefore(stack, ['Route', 'Ready'], 'Checkout');
  assert.ok(!before(stack, 'Checkout').includes(declarationsOf(stack).id));
});

test("the policy of a container's role waits, also for a topic that is declared after the grant", () => {
  const { stack, deployment } = newDeployment();
  deployment.grant(newRole(stack, 'Task'), Right.SEND, 'orders');
  const { topicName } = new Topic(stack, 'Orders', { deployment, name: 'orders' });
  assert.ok(declarationsOf(stack).topics[topicName]);
  assertBefore(stack, [declarationsOf(stack).id, 'Route'], resourcesOf(stack, 'AWS::IAM::Policy')[0].id);
});

test('functions that are triggered and send to each other come after the topics and before the triggers', () => {
  const { stack, deployment } = newDeployment();
  const orders = new Topic(stack, 'Orders', { deployment, name: 'orders' });
  const videos = new JobQueue(stack, 'Videos', { deployment, name: 'videos' });
  const [bill, encode] = ['Bill', 'Encode'].map((id) => newFunction(stack, id));
  bill.addEventSource(new SpillwayEventSource(orders, 'billing'));
  encode.addAlias('live').addEventSource(SpillwayEventSource.fromJobQueue(videos, { mode: TriggerMode.ASYNC, jobTimeout: Duration.hours(1) }));
  videos.grantSubmit(bill);
  orders.grantSend(bill);
  orders.grantSend(encode);

  for (const fn of [bill, encode]) {
    assertBefore(stack, [declarationsOf(stack).id, 'Route'], fn.node.id);
    assertBefore(stack, [fn.node.id], triggersOf(stack).id);
    assert.equal(warningOf(fn), '');
  }
});

test("a function's stack follows those that declare what it is granted", () => {
  const app = newApp();
  const [worker, topics, subscribers, queues, unrelated] = ['Worker', 'Topics', 'Subscribers', 'Queues', 'Unrelated'].map((id) => newService(app, id));
  const topic = new Topic(topics.stack, 'Orders', { deployment: topics.deployment, name: 'orders' });
  const fn = newFunction(worker.stack, 'Work');
  new Subscription(subscribers.stack, 'Billing', { topic, name: 'billing' }).grantConsume(fn);
  new Subscription(unrelated.stack, 'Audit', { topic, name: 'audit' }).grantConsume(newRole(unrelated.stack, 'Auditor'));
  new JobQueue(queues.stack, 'Videos', { deployment: queues.deployment, name: 'videos' }).resultTopic.grantSend(fn);
  worker.deployment.grant(newFunction(worker.stack, 'Forward'), Right.SEND, '*');
  const elsewhere = new Topic(unrelated.stack, 'Elsewhere', { deployment: Deployment.fromStack(unrelated.stack, 'Other', 'Other'), name: 'orders' });
  elsewhere.grantSend(newRole(unrelated.stack, 'Sender'));

  assert.deepEqual(stacksBefore(worker.stack), ['Queues', 'Subscribers', 'Topics']);
});

test('of two stacks that send to each other, one follows the other and the other gets a warning', () => {
  const app = newApp();
  const [a, b] = ['A', 'B'].map((id) => {
    const { stack, deployment } = newService(app, id);
    return { stack, topic: new Topic(stack, 'Topic', { deployment, name: id }), fn: newFunction(stack, 'Send') };
  });
  a.topic.deployment.grant(newFunction(b.stack, 'Watch'), Right.MONITOR, 'A*'); // a prefix gives way to a name
  b.topic.grantSend(a.fn);
  a.topic.grantSend(b.fn);

  assert.deepEqual([stacksBefore(a.stack), stacksBefore(b.stack), warningOf(a.fn)], [['B'], [], '']);
  assert.match(warningOf(b.fn), /may be deployed before A exists, because A\/SpillwayDeclarations\w+ depends on the function or on its stack/);
});

test('a function does not wait for a stack that refers to its own', () => {
  const { app, stack, deployment } = newDeployment();
  const fn = newFunction(stack, 'Checkout');
  new Topic(new Stack(app, 'Later'), 'Orders', { deployment, name: 'orders' }).grantSend(fn);

  assert.deepEqual(stacksBefore(stack), []);
  assertBefore(stack, ['Route'], 'Checkout');
  assert.match(warningOf(fn), /may be deployed before orders exists/);
});

test('a function does not wait for declarations that refer to it through another resource', () => {
  const { stack, deployment } = newDeployment();
  const fn = newFunction(stack, 'Checkout');
  const site = new CfnResource(stack, 'Site', { type: 'Custom::Site', properties: { ServiceToken: { 'Fn::Sub': '${Checkout.Arn}' } } });
  new Topic(stack, 'Orders', { deployment, name: 'orders', attributes: { site: site.ref } }).grantSend(fn);

  assertBefore(stack, ['Checkout'], declarationsOf(stack).id);
  assert.match(warningOf(fn), /may be deployed before orders exists/);
});

test('nested stacks are ordered in their parent', () => {
  const { stack, deployment } = newService();
  const [inner, topics] = ['Inner', 'Topics'].map((id) => new NestedStack(stack, id));
  inner.nestedStackResource.overrideLogicalId('Inner');
  topics.nestedStackResource.overrideLogicalId('Topics');
  const [outer, nested, back] = [newFunction(stack, 'Outer'), newFunction(inner, 'Nested'), newFunction(topics, 'Back')];
  const orders = new Topic(topics, 'Orders', { deployment, name: 'orders' });
  outer.addEventSource(new SpillwayEventSource(new Topic(stack, 'Own', { deployment, name: 'own' }), 'work'));
  orders.grantSend(outer);
  orders.grantSend(nested);
  deployment.grant(nested, Right.SEND, 'own');
  new Topic(inner, 'Replies', { deployment, name: 'replies' }).grantSend(back);

  assertBefore(stack, ['Topics'], 'Outer');
  assertBefore(stack, ['Topics', declarationsOf(stack).id], 'Inner');
  assert.deepEqual([outer, nested, back].map((fn) => warningOf(fn) !== ''), [false, false, true]);
});

test('a stage orders its own stacks, and leaves those of other stages alone', () => {
  const app = newApp();
  const [first, second] = ['First', 'Second'].map((id) => new Stage(app, id));
  const [topics, shop, later] = [newService(first, 'Topics'), newService(first, 'Shop'), newService(second, 'Shop')];
  const { topicName } = new Topic(topics.stack, 'Orders', { deployment: topics.deployment, name: 'orders' });
  for (const { stack, deployment } of [shop, later]) {
    deployment.grant(newFunction(stack, 'Checkout'), Right.SEND, topicName);
  }
  app.synth();
  assert.deepEqual([stacksBefore(shop.stack), stacksBefore(later.stack)], [[topics.stack.artifactId], []]);
});
