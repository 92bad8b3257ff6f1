// tests/external/cdklibrary compares the policies and records of grants with those of the Go construct.
const assert = require('node:assert/strict');
const { test } = require('node:test');
const { Aspects, CfnParameter, Duration, Stack, Validations } = require('aws-cdk-lib');
const { Template } = require('aws-cdk-lib/assertions');
const iam = require('aws-cdk-lib/aws-iam');
const { Deployment, Right, Topic } = require('..');
const { OwnDeployment, endpointOf, newApp, newFunction, newRole, newService, resourcesOf, routesOf, warningsOf } = require('./support');

function newOrders() {
  const service = newService();
  return { ...service, orders: Topic.fromName(service.stack, 'Orders', service.deployment, 'orders') };
}

test('a topic has a method for each right that fits into a role', () => {
  const { stack, deployment, orders } = newOrders();
  const calls = [];
  deployment.grant = (...args) => calls.push(args);
  const role = newRole(stack, 'Role');
  for (const right of Object.values(Right).filter((each) => each !== Right.ADMIN)) {
    orders[`grant${right[0].toUpperCase()}${right.slice(1)}`](role);
    assert.deepEqual(calls.pop(), [role, right, 'orders']);
  }
});

test("a subscription's grants name it", () => {
  const { stack, deployment, orders } = newOrders();
  const resultTopic = new Topic(stack, 'Done', { deployment, name: 'done' });
  const billing = orders.addSubscription('billing', { resultTopic, resultLookup: Duration.days(1) });
  billing.grantResultLookup(newRole(stack, 'Sender'));
  billing.grantConsume(newRole(stack, 'Worker'));

  const path = '/v1/topics/orders/subscriptions/billing';
  const sender = ['GET/v1/topics/done/results/*', 'GET/v1/topics/done/messages/*', `GET${path}`];
  const worker = ['GET/v1/topics/orders', `GET${path}`, ...['claims', 'ack', 'release', 'extend'].map((action) => `POST${path}/${action}`)];
  assert.deepEqual(routesOf(stack), [...sender, ...worker]);
});

test('a repeated grant can still be waited for', () => {
  const { stack, orders } = newOrders();
  const role = newRole(stack, 'Sender');
  orders.grantSend(role);
  orders.grantSend(role).applyBefore(newFunction(stack, 'Later'));
  assert.ok(resourcesOf(stack, 'AWS::Lambda::Function')[0].DependsOn.includes(resourcesOf(stack, 'AWS::IAM::Policy')[0].id));
});

test('each stack to which an app is deployed has its own records, and its own policy on an imported role', () => {
  const { stack, orders } = newOrders();
  orders.grantSend(newRole(stack, 'Own'));
  orders.grantSend(iam.Role.fromRoleName(stack, 'Shared', 'shared'));
  orders.grantSend(iam.Role.fromRoleName(stack, 'Named', 'named', { defaultPolicyName: 'Chosen' }));

  const records = resourcesOf(stack, 'AWS::SSM::Parameter');
  assert.equal(records.length, 3);
  for (const { id, Properties } of records) {
    assert.equal(Properties.Name, `/spillway/<Queue-ApiId>/grants/<AWS::StackName>-${id}`);
  }
  const names = Object.values(Template.fromStack(stack).findResources('AWS::IAM::Policy')).map(({ Properties }) => JSON.stringify(Properties.PolicyName));
  assert.deepEqual(names.map((name) => name.includes('AWS::StackId')), [false, true, false]);
});

test('a function gets the endpoint, unless it has one or uses several deployments', () => {
  const { stack, orders } = newOrders();
  const [plain, before, after, twice, ambiguous] = [
    newFunction(stack, 'Plain'),
    newFunction(stack, 'Before', { environment: { SPILLWAY_ENDPOINT: 'before' } }),
    newFunction(stack, 'After'),
    newFunction(stack, 'Twice'),
    newFunction(stack, 'Ambiguous'),
  ].map((fn) => orders.grantSend(fn) && fn);
  after.addEnvironment('SPILLWAY_ENDPOINT', 'after');
  Deployment.fromStack(stack, 'Same', 'Queue').grant(twice, Right.SEND, 'returns');
  Deployment.fromStack(stack, 'Other', 'Other').grant(ambiguous, Right.SEND, 'returns');

  assert.deepEqual([plain, before, after, twice, ambiguous].map(endpointOf), ['<Queue-ApiUrl>', 'before', 'after', '<Queue-ApiUrl>', undefined]);
  assert.match(warningsOf(ambiguous).join(), /several deployments/);
});

const mistakes = {
  'a grant needs a name': ({ deployment, role }) => deployment.grant(role, Right.SEND),
  '"shop.*.eu" is not a topic\'s name, a prefix': ({ deployment, role }) => deployment.grant(role, Right.SEND, 'shop.*.eu'),
  '"metrics" is not a Right': ({ deployment, role }) => deployment.grant(role, 'metrics', '*'),
  'must be a method and a path': ({ deployment, role }) => deployment.grantRoutes(role, '/v1/topics'),
  'needs a role or user of a stack in this region': ({ stack, orders }) => orders.grantRead(new iam.Group(stack, 'Team')),
  'has resultTopic and resultLookup': ({ orders, role }) => orders.addSubscription('billing').grantResultLookup(role),
  'callers are authorized by tokens': ({ stack, role }) => new OwnDeployment(stack, 'Own', { usesTokens: true }).grant(role, Right.SEND, '*'),
  'Allow only the requests that the role makes': ({ deployment, role }) => deployment.grant(role, Right.ADMIN, 'orders'),
  'Grant one prefix such as "shop.*" for all topics': ({ deployment, role }) => deployment.grant(role, Right.CONSUME, 'a', 'b', 'c'),
  "the right consume on orders does not fit into the role's inline policy": ({ stack, orders, role }) => {
    Deployment.fromStack(stack, 'Other', 'Other').grant(role, Right.CONSUME, 'returns');
    orders.grantConsume(role);
  },
  'grant to a role, which has more space': ({ stack, orders }) => orders.grantConsume(new iam.User(stack, 'Person')),
};

for (const [message, make] of Object.entries(mistakes)) {
  test(`fails with: ${message}`, () => {
    const service = newOrders();
    assert.throws(() => make({ ...service, role: newRole(service.stack, 'Role') }), (error) => error.message.includes(message));
  });
}

/** Grants with wildcards to each kind of grantee. One role also has wildcards of its own, which cdk-nag must report. */
function appWithWildcards(context) {
  const app = newApp({ context });
  const queue = new Stack(app, 'Queue');
  const own = new OwnDeployment(queue, 'Spillway');
  const { stack, deployment } = newService(app);
  own.grant(newRole(queue, 'SameStack'), Right.READ, '*');
  own.grant(newRole(stack, 'OtherStack'), Right.CONSUME, 'shop.*');
  deployment.grant(iam.Role.fromRoleName(stack, 'Imported', 'worker'), Right.CONSUME, 'orders');
  deployment.grant(newRole(stack, 'Staged'), Right.CONSUME, `${new CfnParameter(stack, 'Stage').valueAsString}.orders`);
  deployment.grant(new iam.User(stack, 'Person'), Right.SEND, 'shop.*');
  deployment.grantRoutes(new iam.ManagedPolicy(stack, 'Managed'), 'GET /v1/topics/orders/results/*');
  const mixed = newRole(stack, 'Mixed');
  deployment.grant(mixed, Right.SEND, 'shop.*');
  const resources = ['*', 'arn:aws:execute-api:eu-west-1:111122223333:api/$default/POST/v1/topics/*'];
  mixed.addToPrincipalPolicy(new iam.PolicyStatement({ actions: ['execute-api:Invoke'], resources }));
  return { app, expected: resources.map((resource) => `AwsSolutions-IAM5[Resource::${resource}]`) };
}

for (const context of [{}, { '@aws-cdk/aws-iam:minimizePolicies': true, '@aws-cdk/core:defaultCrossStackReferences': 'weak' }]) {
  test(`cdk-nag 3 reports only the user's wildcards, with the flags [${Object.keys(context).join()}]`, () => {
    const { app, expected } = appWithWildcards(context);
    const checks = new (require('cdk-nag').AwsSolutionsChecks)(app);
    let reported;
    // A violation would end the process.
    const validate = (input) => {
      reported = checks.validate(input).violations.map(({ ruleName }) => ruleName);
      return { success: true, violations: [] };
    };
    Validations.of(app).addPlugins({ name: checks.name, validate });
    app.synth();
    assert.deepEqual(reported.toSorted(), expected);
  });

  test(`cdk-nag 2 reports only the user's wildcards, with the flags [${Object.keys(context).join()}]`, () => {
    const { app, expected } = appWithWildcards(context);
    Aspects.of(app).add(new (require('cdk-nag-2').AwsSolutionsChecks)({ reports: false }));
    const errors = app.synth().stacks.flatMap((stack) => stack.messages.filter(({ level }) => level === 'error'));
    assert.deepEqual(errors.map(({ entry }) => entry.data.split(': ')[0]).toSorted(), expected);
  });
}
