const assert = require('node:assert/strict');
const { test } = require('node:test');
const { CfnParameter, Duration, NestedStack, Stack } = require('aws-cdk-lib');
const { Deployment, SpillwayEventSource, Subscription, Topic } = require('..');
const { OwnDeployment, declarationsOf, newApp, newFunction, newRole, newService, resourcesOf, triggersOf } = require('./support');

const dependenciesOf = (stack) => stack.dependencies.map((other) => other.node.id);

test('a stack has one resource for a deployment, however often it refers to that', () => {
  const { stack, deployment } = newService();
  const failed = new Topic(stack, 'Failed', { deployment, name: 'failed', retentionAge: Duration.days(14) });
  const orders = Topic.fromName(stack, 'Orders', Deployment.fromStack(stack, 'Again', 'Queue'), 'orders');
  orders.addSubscription('billing', { maxDeliveries: 5, deadLetterTopic: failed });
  Topic.fromName(stack, 'Unused', deployment, 'unused');

  const { Properties, topics } = declarationsOf(stack);
  assert.deepEqual(topics, {
    failed: { 'retention-age': '1209600s' },
    orders: { existing: true, subscriptions: { billing: { 'max-deliveries': 5, 'dead-letter-topic': 'failed' } } },
  });
  assert.deepEqual(Properties, { ServiceToken: '<Queue-ProviderArn>', ServiceTimeout: '960', Declarations: Properties.Declarations });
});

test('each deployment has its own resource', () => {
  const { stack, deployment } = newService();
  const first = new Topic(stack, 'First', { deployment, name: 'orders' });
  const second = new Topic(stack, 'Second', { deployment: Deployment.fromStack(stack, 'Other', 'Other'), name: first.topicName });
  second.deployment.deleteDataOnRemoval(stack);

  const found = resourcesOf(stack, 'Custom::SpillwayDeclarations').map(({ Properties: p }) => [p.ServiceToken, p.DeleteData]);
  assert.deepEqual(found, [['<Queue-ProviderArn>', undefined], ['<Other-ProviderArn>', true]]);
});

for (const when of ['before', 'after']) {
  test(`the triggers may delete data too, if that is asked for ${when} they are added`, () => {
    const { stack, deployment } = newService();
    const orders = new Topic(stack, 'Orders', { deployment, name: 'orders' });
    const steps = [() => deployment.deleteDataOnRemoval(stack), () => newFunction(stack, 'Bill').addEventSource(new SpillwayEventSource(orders, 'billing'))];
    (when === 'before' ? steps : steps.toReversed()).forEach((step) => step());
    assert.deepEqual([declarationsOf(stack).Properties.DeleteData, triggersOf(stack).Properties.DeleteData], [true, true]);
  });
}

test('a topic is not existing if its stack declares it later', () => {
  const { stack, deployment } = newService();
  Topic.fromName(stack, 'Reference', deployment, 'constructor').addSubscription('toString');
  new Topic(stack, 'Topic', { deployment, name: 'constructor' }).addSubscription('mail');
  assert.equal(declarationsOf(stack).Properties.Declarations, '{"topics":{"constructor":{"subscriptions":{"toString":{},"mail":{}}}}}');
});

test('names and settings can be parameters', () => {
  const { stack, deployment } = newService();
  const number = new CfnParameter(stack, 'N', { type: 'Number' }).valueAsNumber;
  const topic = new Topic(stack, 'Topic', { deployment, name: `${new CfnParameter(stack, 'Stage').valueAsString}.orders` });
  topic.addSubscription('billing', { maxInFlight: number, visibilityTimeout: Duration.seconds(number) });
  const [{ Properties }] = resourcesOf(stack, 'Custom::SpillwayDeclarations');
  const billing = '{"visibility-timeout":"<N>s","max-in-flight":<N>}';
  assert.equal(Properties.Declarations, `{"topics":{"<Stage>.orders":{"subscriptions":{"billing":${billing}}}}}`);
});

test("in the deployment's stack, declarations wait for it and follow its table", () => {
  const stack = new Stack(newApp(), 'Queue');
  const topic = new Topic(stack, 'Orders', { deployment: new OwnDeployment(stack, 'Spillway'), name: 'orders' });
  newRole(stack, 'Later').node.addDependency(topic);

  const { id, DependsOn, Properties } = declarationsOf(stack);
  assert.deepEqual(DependsOn, ['Ready']);
  assert.equal(Properties.Revision, '<Table>');
  assert.deepEqual(resourcesOf(stack, 'AWS::IAM::Role')[0].DependsOn, [id]);
});

test('a stack follows those that declare what it names, and adds nothing to them', () => {
  const app = newApp();
  const [trigger, subscriber, results, topics, queue] = ['Trigger', 'Subscriber', 'Results', 'Topics', 'Queue'].map((id) => new Stack(app, id));
  const deployment = new OwnDeployment(queue, 'Spillway');
  const topic = new Topic(topics, 'Orders', { deployment, name: 'orders' });
  const resultTopic = new Topic(results, 'Done', { deployment, name: 'done' });
  const subscription = new Subscription(subscriber, 'Billing', { topic, name: 'billing', resultTopic });
  newFunction(trigger, 'Bill').addEventSource(SpillwayEventSource.fromSubscription(subscription));

  assert.deepEqual(declarationsOf(topics).topics, { orders: {} });
  assert.equal(declarationsOf(topics).Properties.Revision, undefined);
  assert.deepEqual(declarationsOf(subscriber).topics, { orders: { existing: true, subscriptions: { billing: { 'result-topic': 'done' } } } });
  assert.deepEqual(triggersOf(trigger).topics, {
    orders: { existing: true, subscriptions: { billing: { trigger: { function: '<Bill.Arn>', 'call-timeout': '30s' } } } },
  });
  assert.deepEqual(dependenciesOf(queue), []);
  assert.deepEqual(dependenciesOf(subscriber).toSorted(), ['Queue', 'Results', 'Topics']);
  assert.deepEqual(dependenciesOf(trigger).toSorted(), ['Queue', 'Subscriber', 'Topics']);
});

test("a nested stack follows its parent's declarations", () => {
  const { stack, deployment } = newService();
  const orders = new Topic(stack, 'Orders', { deployment, name: 'orders' });
  newFunction(new NestedStack(stack, 'Nested'), 'Bill').addEventSource(new SpillwayEventSource(orders, 'billing'));
  assert.deepEqual(resourcesOf(stack, 'AWS::CloudFormation::Stack')[0].DependsOn, [declarationsOf(stack).id]);
});

const mistakes = {
  '"shop..orders" is not a valid name for a topic': ({ stack, deployment }) => new Topic(stack, 'T', { deployment, name: 'shop..orders' }),
  '"shop.*" is not a valid name for a topic': ({ stack, deployment }) => Topic.fromName(stack, 'T', deployment, 'shop.*'),
  'up to 200 characters': ({ orders }) => orders.addSubscription('a'.repeat(201)),
  'the CDK drops the key __proto__': ({ orders }) => orders.addSubscription('__proto__'),
  '"a/b" is not a valid name for a subscription': ({ orders }) => orders.addSubscription('a/b'),
  'Service/T: the topic orders is already declared by Service/Orders': ({ stack }) =>
    new Topic(stack, 'T', { deployment: Deployment.fromStack(stack, 'Again', 'Queue'), name: 'orders' }),
  'Other/T: the topic orders is already declared by Service/Orders': ({ app, deployment }) =>
    new Topic(new Stack(app, 'Other'), 'T', { deployment, name: 'orders' }),
  'the subscription orders/billing is already declared': ({ stack, orders }) => {
    orders.addSubscription('billing');
    newFunction(stack, 'Bill').addEventSource(new SpillwayEventSource(orders, 'billing'));
  },
  'has maxDeliveries, so it also needs deadLetterTopic': ({ orders }) => orders.addSubscription('billing', { maxDeliveries: 3 }),
  'has resultLookup, so it also needs resultTopic': ({ orders }) => orders.addSubscription('billing', { resultLookup: Duration.days(1) }),
  'the resultTopic of the subscription billing must not be its own topic': ({ orders }) =>
    orders.addSubscription('billing', { resultTopic: orders }),
  'the topic done belongs to another deployment': ({ stack, orders }) =>
    orders.addSubscription('billing', { resultTopic: Topic.fromName(stack, 'T', Deployment.fromStack(stack, 'D', 'Other'), 'done') }),
  'must be in the account and region of the deployment': ({ app, deployment }) =>
    new Topic(new Stack(app, 'Far', { env: { region: 'us-east-1' } }), 'T', { deployment, name: 'far' }),
};

for (const [message, make] of Object.entries(mistakes)) {
  test(`fails with: ${message}`, () => {
    const service = newService(newApp(), 'Service', { env: { region: 'eu-west-1' } });
    const orders = new Topic(service.stack, 'Orders', { deployment: service.deployment, name: 'orders' });
    assert.throws(() => make({ ...service, orders }), (error) => error.message.includes(message));
  });
}
