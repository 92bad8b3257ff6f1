const assert = require('node:assert/strict');
const { describe, test } = require('node:test');
const cdk = require('aws-cdk-lib');
const nag3 = require('cdk-nag');
const nag2 = require('cdk-nag-2');
const { Deployment, SpillwayEventSource, Topic, TriggerMode } = require('spillway-cdk');
const { Spillway } = require('..');
const { newFunction, newStack, synthesize } = require('./support');

const { aws_iam: iam } = cdk;

/** Each version synthesizes an app, and returns its findings as "PATH RULE". */
const versions = {
  'cdk-nag 2'(app) {
    cdk.Aspects.of(app).add(new nag2.AwsSolutionsChecks({ reports: false }), { priority: cdk.AspectPriority.READONLY });
    app.synth();
    return app.node
      .findAll()
      .flatMap((construct) => construct.node.metadata.map((entry) => ({ construct, entry })))
      .filter(({ entry }) => entry.type === 'aws:cdk:error' || entry.type === 'aws:cdk:warning')
      .map(({ construct, entry }) => `${construct.node.path} ${entry.data.split(': ')[0]}`);
  },
  'cdk-nag 3'(app) {
    const pack = new nag3.AwsSolutionsChecks(app);
    let violations;
    // The CDK would print the findings and throw, so this plugin keeps them to itself.
    cdk.Validations.of(app).addPlugins({
      name: pack.name,
      validate(context) {
        violations = pack.validate(context).violations;
        return { success: true, violations: [] };
      },
    });
    app.synth();
    return violations.flatMap((violation) => violation.violatingResources.map((resource) => `${resource.constructPath} ${violation.ruleName}`));
  },
};

/** Adds a topic, triggers in both modes and grants, and returns a function that has a grant. */
function addService(stack, deployment) {
  const orders = new Topic(stack, 'Orders', { deployment, name: 'orders' });
  newFunction(stack, 'Bill').addEventSource(new SpillwayEventSource(orders, 'billing'));
  newFunction(stack, 'Encode').addEventSource(new SpillwayEventSource(orders, 'encode', { mode: TriggerMode.ASYNC, jobTimeout: cdk.Duration.hours(1) }));
  orders.grantConsume(newFunction(stack, 'Worker'));
  const checkout = newFunction(stack, 'Checkout');
  orders.grantSend(checkout);
  return checkout;
}

const secret = (stack) => cdk.aws_secretsmanager.Secret.fromSecretCompleteArn(stack, 'Keys', 'arn:aws:secretsmanager:us-east-1:111122223333:secret:keys-AbCdEf');
const newKey = (stack, id) => new cdk.aws_kms.Key(stack, id, { enableKeyRotation: true });

const settings = {
  default: () => ({}),
  lean: () => ({ preset: 'lean' }),
  'for a trial': () => ({ destroyData: true, uploadOrigins: ['https://shop.example'] }),
  'with SQS keys': (stack) => ({ sqsKeys: secret(stack), functionUrls: true, corsOrigins: ['https://shop.example'] }),
  'with KMS keys': (stack) => ({ encryptionKey: newKey(stack, 'Key'), previousEncryptionKeys: [newKey(stack, 'Old')] }),
};

for (const [version, findings] of Object.entries(versions)) {
  describe(version, () => {
    for (const [name, props] of Object.entries(settings)) {
      test(`an app has no findings: ${name}`, () => {
        const stack = newStack();
        addService(stack, new Spillway(stack, 'Spillway', props(stack)));
        assert.deepEqual(findings(stack.node.root), []);
      });
    }

    test('a deployment that takes tokens has no findings', () => {
      const deployment = new Spillway(newStack(), 'Spillway', { auth: 'jwt', jwtIssuer: 'https://issuer.example', jwtAudience: ['shop'] });
      assert.deepEqual(findings(deployment.node.root), []);
    });

    test('services in other stacks have no findings', () => {
      // Without this flag, the CDK warns about any reference between stacks.
      const context = { '@aws-cdk/core:defaultCrossStackReferences': 'strong' };
      const stack = newStack({ env: { account: '111122223333', region: 'eu-west-1' } }, { context });
      const app = stack.node.root;
      addService(new cdk.Stack(app, 'SameApp', { env: stack.env }), new Spillway(stack, 'Queue'));
      const importing = new cdk.Stack(app, 'OtherApp');
      addService(importing, Deployment.fromStack(importing, 'Spillway', 'Shop'));
      assert.deepEqual(findings(app), []);
    });

    test('without its suppressions, a resource has findings', () => {
      const stack = newStack();
      const deployment = new Spillway(stack, 'Spillway');
      for (const resource of deployment.node.findAll().filter((construct) => /^Spillway(Bucket\d|ProduceRole)/.test(construct.node.id))) {
        resource.addMetadata('cdk_nag', { rules_to_suppress: [] });
      }
      const found = findings(stack.node.root).map((finding) => finding.match(/Spillway(Bucket|ProduceRole)\w+ (AwsSolutions-\w+)/).slice(1).join(' '));
      assert.deepEqual(new Set(found), new Set(['Bucket AwsSolutions-S1', 'ProduceRole AwsSolutions-IAM5']));
    });

    test("the app's own findings are reported", () => {
      const stack = newStack();
      const deployment = new Spillway(stack, 'Spillway');
      const resources = [deployment.bucket.arnForObjects('*')];
      addService(stack, deployment).addToRolePolicy(new iam.PolicyStatement({ actions: ['s3:GetObject'], resources }));
      assert.ok(new cdk.aws_s3.Bucket(deployment, 'Own', { enforceSSL: true }));
      const found = findings(stack.node.root).toSorted();
      assert.equal(found.length, 2, found.join('\n'));
      assert.match(found[0], /^Shop\/CheckoutRole\/DefaultPolicy\/Resource AwsSolutions-IAM5\[Resource::.*SpillwayBucket.*\/\*\]$/);
      assert.equal(found[1], 'Shop/Spillway/Own/Resource AwsSolutions-S1');
    });
  });
}

test('each suppression has a reason, and none hides a rule that cdk-nag could not evaluate', () => {
  const stack = newStack();
  addService(stack, new Spillway(stack, 'Spillway', settings['with KMS keys'](stack)));
  const suppressions = Object.values(synthesize(stack).Resources).flatMap((resource) => resource.Metadata?.cdk_nag?.rules_to_suppress ?? []);
  assert.notEqual(suppressions.length, 0);
  for (const { id, reason } of suppressions) {
    assert.match(id, /^AwsSolutions-/);
    assert.match(reason, /\w+ \w+ \w+/, id);
  }
});
