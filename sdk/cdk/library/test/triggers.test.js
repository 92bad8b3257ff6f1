const assert = require('node:assert/strict');
const { test } = require('node:test');
const { CfnParameter, Duration, Stack } = require('aws-cdk-lib');
const lambda = require('aws-cdk-lib/aws-lambda');
const { SpillwayEventSource, Topic, TriggerMode } = require('..');
const { OwnDeployment, declarationsOf, endpointOf, newApp, newFunction, newService, resourcesOf, routesOf, triggersOf, warningsOf } = require('./support');

const ASYNC = { mode: TriggerMode.ASYNC, jobTimeout: Duration.hours(1) };
const SETTLE = ['ack', 'release', 'extend'].map((action) => `POST/v1/topics/orders/subscriptions/billing/${action}`);

function newOrders(stackProps) {
  const { stack, deployment } = newService(newApp(), 'Service', stackProps);
  return { stack, orders: new Topic(stack, 'Orders', { deployment, name: 'orders' }) };
}

const triggerOf = (stack) => triggersOf(stack).topics.orders.subscriptions.billing.trigger;
const permissionsOf = (stack) => resourcesOf(stack, 'AWS::Lambda::Permission');

test('a synchronous trigger waits for its permission, and gives the function nothing', () => {
  const { stack, orders } = newOrders();
  const fn = newFunction(stack, 'Bill');
  fn.addEventSource(new SpillwayEventSource(orders, 'billing', { batchSize: 100, fair: true }));
  fn.addEventSource(new SpillwayEventSource(orders, 'audit'));

  const { id, topics } = declarationsOf(stack);
  const { DependsOn } = triggersOf(stack);
  assert.deepEqual(topics, { orders: { subscriptions: { billing: { fair: true }, audit: {} } } });
  assert.deepEqual(triggerOf(stack), { function: '<Bill.Arn>', batch: 100, 'call-timeout': '30s' });
  const [permission, ...others] = permissionsOf(stack);
  assert.deepEqual(permission.Properties, { Action: 'lambda:InvokeFunction', FunctionName: '<Bill.Arn>', Principal: '<Queue-DispatcherRoleArn>' });
  assert.deepEqual([DependsOn, others, routesOf(stack), endpointOf(fn), warningsOf(fn)], [[id, permission.id], [], [], undefined, []]);
});

for (const [seconds, options, expected, warning] of [
  [60, {}, '70s'],
  [835, {}, '840s'],
  [900, {}, '840s', /at most 840 seconds, so use the mode ASYNC/],
  [60, { timeout: Duration.seconds(60) }, '60s'],
  [60, { timeout: Duration.seconds(59) }, '59s', /gives up on a call after 59.*raise the trigger's timeout/],
  [900, ASYNC, undefined],
  [900, { ...ASYNC, jobTimeout: Duration.minutes(5) }, undefined, /retried after 300.*raise jobTimeout/],
]) {
  test(`a function of ${seconds} seconds with the options [${Object.keys(options).join()}] has the call timeout ${expected}`, () => {
    const { stack, orders } = newOrders();
    const fn = newFunction(stack, 'Bill', { timeout: Duration.seconds(seconds) });
    fn.addEventSource(new SpillwayEventSource(orders, 'billing', options));
    assert.equal(triggerOf(stack)['call-timeout'], expected);
    assert.match(warningsOf(fn).join(), warning ?? /^$/);
  });
}

for (const [reserved, options, warning] of [
  [undefined, { concurrency: 1000 }],
  [10, ASYNC],
  [2, { concurrency: 2 }],
  [2, ASYNC, /concurrency is 10, .* only 2, so jobs wait in Lambda's queue.*lower the trigger's concurrency to 2/],
  [2, { concurrency: 3 }, /concurrency is 3, .* only 2, so Lambda throttles its calls/],
  [0, ASYNC, /runs nothing/],
  ['a parameter', ASYNC],
]) {
  test(`a reserved concurrency of ${reserved} is compared with the options [${Object.keys(options).join()}]`, () => {
    const { stack, orders } = newOrders();
    const value = typeof reserved === 'string' ? new CfnParameter(stack, 'R', { type: 'Number' }).valueAsNumber : reserved;
    const alias = newFunction(stack, 'Bill', { reservedConcurrentExecutions: value }).addAlias('live');
    alias.addEventSource(new SpillwayEventSource(orders, 'billing', options));
    assert.match(warningsOf(alias).join(), warning ?? /^$/);
  });
}

for (const [kind, make] of Object.entries({
  imported: (stack) => lambda.Function.fromFunctionName(stack, 'Bill', 'bill'),
  parameterized: (stack) => newFunction(stack, 'Bill', { timeout: Duration.seconds(new CfnParameter(stack, 'T', { type: 'Number' }).valueAsNumber) }),
})) {
  test(`the deployment may read the timeout of a function that is ${kind}`, () => {
    const { stack, orders } = newOrders();
    make(stack).addEventSource(new SpillwayEventSource(orders, 'billing'));
    assert.equal(triggerOf(stack)['call-timeout'], undefined);
    const permissions = permissionsOf(stack);
    assert.deepEqual(permissions.map((p) => p.Properties.Action), ['lambda:GetFunctionConfiguration', 'lambda:InvokeFunction']);
    assert.deepEqual(triggersOf(stack).DependsOn, [declarationsOf(stack), ...permissions].map(({ id }) => id));
  });
}

for (const [kind, options] of Object.entries({ asynchronous: ASYNC, 'synchronous and asks for it': { grantSettle: true } })) {
  test(`a function can settle its messages if the trigger is ${kind}`, () => {
    const { stack, orders } = newOrders();
    const fn = newFunction(stack, 'Bill');
    fn.addEventSource(SpillwayEventSource.fromSubscription(orders.addSubscription('billing'), options));
    assert.deepEqual([routesOf(stack), endpointOf(fn)], [SETTLE, '<Queue-ApiUrl>']);
  });
}

test('an alias is invoked, and its function has the timeout, the grant and the endpoint', () => {
  const { stack, orders } = newOrders();
  const fn = newFunction(stack, 'Bill', { timeout: Duration.minutes(2) });
  fn.addAlias('live').addEventSource(new SpillwayEventSource(orders, 'billing', { grantSettle: true }));

  const alias = `<${resourcesOf(stack, 'AWS::Lambda::Alias')[0].id}>`;
  assert.deepEqual(triggerOf(stack), { function: alias, 'call-timeout': '130s' });
  assert.deepEqual([permissionsOf(stack)[0].Properties.FunctionName, routesOf(stack), endpointOf(fn)], [alias, SETTLE, '<Queue-ApiUrl>']);
});

test('a function can be triggered by a topic, send to it and know its name', () => {
  const stack = new Stack(newApp(), 'Queue');
  const orders = new Topic(stack, 'Orders', { deployment: new OwnDeployment(stack, 'Spillway'), name: 'orders' });
  const fn = newFunction(stack, 'Bill', { environment: { TOPIC: orders.topicName } });
  fn.addEventSource(new SpillwayEventSource(orders, 'billing', ASYNC));
  orders.grantSend(fn);
  assert.deepEqual(triggerOf(stack), { function: '<Bill.Arn>', mode: 'async', 'job-timeout': '3600s' });
  assert.equal(endpointOf(fn), 'https://<Api>.example.com/');
});

test('it warns if it cannot let an asynchronous function settle', () => {
  const stack = new Stack(newApp(), 'Queue');
  const withTokens = new Topic(stack, 'Orders', { deployment: new OwnDeployment(stack, 'Spillway', { usesTokens: true }), name: 'orders' });
  const fn = newFunction(stack, 'Bill');
  fn.addEventSource(new SpillwayEventSource(withTokens, 'billing', ASYNC));
  assert.match(warningsOf(fn).join(), /give the function SPILLWAY_ENDPOINT and a token/);
  assert.deepEqual(routesOf(stack), []);

  const service = newOrders();
  const imported = lambda.Function.fromFunctionName(service.stack, 'Bill', 'bill');
  imported.addEventSource(new SpillwayEventSource(service.orders, 'billing', ASYNC));
  assert.match(warningsOf(imported).join(), /is imported, so give it SPILLWAY_ENDPOINT/);
});

for (const [message, options] of [
  [/^Service\/Bill: trigger of orders\/billing: jobTimeout is only for the mode ASYNC$/, { jobTimeout: Duration.hours(1) }],
  [/the mode ASYNC needs jobTimeout/, { mode: TriggerMode.ASYNC }],
  [/batchSize and batchWindow are only for the mode SYNC/, { ...ASYNC, batchSize: 2 }],
  [/timeout must be from 1 to 840 seconds; the mode ASYNC allows longer jobs/, { timeout: Duration.minutes(15) }],
]) {
  test(`fails with: ${message.source}`, () => {
    const { stack, orders } = newOrders();
    assert.throws(() => newFunction(stack, 'Bill').addEventSource(new SpillwayEventSource(orders, 'billing', options)), { message });
  });
}

test('a subscription has at most one trigger', () => {
  const { stack, orders } = newOrders();
  const source = SpillwayEventSource.fromSubscription(orders.addSubscription('billing'));
  newFunction(stack, 'First').addEventSource(source);
  assert.throws(() => newFunction(stack, 'Second').addEventSource(source), /already declared by Service\/First; .* at most one trigger/);
  assert.throws(() => newFunction(new Stack(stack.node.root, 'Other'), 'Third').addEventSource(source), /at most one trigger/);
});

test('a function must be able to take the permission', () => {
  const { stack, orders } = newOrders({ env: { region: 'eu-west-1' } });
  const far = lambda.Function.fromFunctionArn(stack, 'Far', 'arn:aws:lambda:us-east-1:111122223333:function:bill');
  assert.throws(() => far.addEventSource(new SpillwayEventSource(orders, 'far')), /must be in the account and region/);
  assert.throws(() => newFunction(stack, 'Bill').latestVersion.addEventSource(new SpillwayEventSource(orders, 'latest')), /\$LATEST/);
});
