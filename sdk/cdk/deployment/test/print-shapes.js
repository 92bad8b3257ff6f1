// Prints the stacks of each shape that an app can have, for TestShapes in tests/external/cdklibrary. A nested stack's resource has
// its template in place of a URL.
const fs = require('node:fs');
const os = require('node:os');
const path = require('node:path');
const cdk = require('aws-cdk-lib');
const { Construct } = require('constructs');
const { Deployment, JobQueue, SpillwayEventSource, Topic } = require('spillway-cdk');
const { Auth, Preset, Spillway } = require('..');
const { readTemplate } = require('../lib/release');
const { Evaluator } = require('../lib/template');

const { Code, Function: Lambda, Runtime } = cdk.aws_lambda;

function newFunction(scope, id) {
  return new Lambda(scope, id, { runtime: Runtime.NODEJS_24_X, handler: 'index.handler', code: Code.fromInline('exports.handler = () => {}') });
}

/** Adds resources and outputs of the team's own, with the names that a deployment has. */
function addLookalikes(stack) {
  const table = new cdk.aws_dynamodb.Table(stack, 'Table', { partitionKey: { name: 'id', type: cdk.aws_dynamodb.AttributeType.STRING } });
  const bucket = new cdk.aws_s3.Bucket(stack, 'Bucket');
  const api = new cdk.aws_apigatewayv2.HttpApi(stack, 'Api');
  for (const id of ['Leader', 'Compactor', 'Consume']) {
    newFunction(stack, id).addEnvironment('SPILLWAY_TABLE', table.tableName);
  }
  return Object.entries({ TableName: table.tableName, BucketName: bucket.bucketName, ApiUrl: api.url }).map(
    ([id, value]) => new cdk.CfnOutput(stack, id, { value }),
  );
}

/** Adds a function that only sends, and one that is a trigger's target and a sender at once. */
function addService(stack, deployment, name) {
  const orders = new Topic(stack, 'Orders', { deployment, name });
  const invoices = new JobQueue(stack, 'Invoices', { deployment, name: `${name}-invoices` });
  const checkout = newFunction(stack, 'Checkout');
  const bill = newFunction(stack, 'Bill');
  orders.grantSend(checkout);
  bill.addEventSource(new SpillwayEventSource(orders, 'billing'));
  orders.grantSend(bill);
  invoices.grantSubmit(bill);
  return checkout;
}

/** Each function gets the stack Shop, and may return further stacks, which are deployed after it. */
const apps = {
  'the README'(stack) {
    addService(stack, new Spillway(stack, 'Spillway'), 'orders');
  },
  'another ID'(stack) {
    addLookalikes(stack);
    addService(stack, new Spillway(stack, 'Queue'), 'orders');
  },
  "a team's construct"(stack) {
    const deployment = new Spillway(new Construct(stack, 'Media-2027ABCD'), 'Spillway', { preset: Preset.LEAN });
    addService(stack, deployment, 'orders');
  },
  'the ID Default'(stack) {
    addService(stack, new Spillway(new Construct(stack, 'Queue'), 'Default'), 'orders');
  },
  'nested stacks'(stack) {
    addLookalikes(stack);
    newFunction(new cdk.NestedStack(stack, 'Web'), 'Page');
    const inner = new cdk.NestedStack(new cdk.NestedStack(stack, 'Platform'), 'Messaging');
    addService(inner, new Spillway(inner, 'Queue'), 'orders');
  },
  'two deployments'(stack) {
    addService(stack, new Spillway(stack, 'Queue'), 'orders');
    const tokens = { auth: Auth.JWT, jwtIssuer: 'https://issuer.example', jwtAudience: ['shop'] };
    void new Spillway(new Construct(stack, 'Queue2'), 'Public', { exportPrefix: 'Public', ...tokens });
  },
  'after a restore'(stack) {
    const table = cdk.aws_dynamodb.Table.fromTableName(stack, 'RestoredTable', 'restored-table');
    const bucket = cdk.aws_s3.Bucket.fromBucketName(stack, 'RestoredBucket', 'restored-bucket');
    addService(stack, new Spillway(stack, 'Queue', { table, bucket, corsOrigins: ['https://shop.example.com'] }), 'orders');
  },
  'two copies of a service'(stack, newStack) {
    addLookalikes(stack);
    const copies = ['one', 'two'].map((name) => newStack('Service', { stackName: `Service-${name}` }));
    copies.forEach((copy) => addService(copy, Deployment.fromStack(copy, 'Spillway', 'Shop'), copy.stackName));
    void new Spillway(stack, 'Queue');
    return copies;
  },
  'a KMS key'(stack) {
    addService(stack, new Spillway(stack, 'Queue', { encryptionKey: new cdk.aws_kms.Key(stack, 'Key') }), 'orders');
  },
  'a trial'(stack) {
    addService(stack, new Spillway(stack, 'Queue', { destroyData: true }), 'orders');
  },
  'a page behind CloudFront'(stack) {
    let distribution;
    const origin = cdk.Lazy.string({ produce: () => `https://${distribution.distributionDomainName}` });
    const backend = addService(stack, new Spillway(stack, 'Queue', { uploadOrigins: [origin] }), 'orders');
    const defaultBehavior = { origin: new cdk.aws_cloudfront_origins.FunctionUrlOrigin(backend.addFunctionUrl()) };
    distribution = new cdk.aws_cloudfront.Distribution(stack, 'Page', { defaultBehavior });
  },
};

/** Returns the template of a synthesized stack, with the path of each resource's construct. */
function templateOf(stack) {
  const template = JSON.parse(fs.readFileSync(path.join(stack.node.root.outdir, stack.templateFile), 'utf8'));
  const constructs = stack.node.findAll();
  for (const resource of constructs.filter((construct) => cdk.CfnResource.isCfnResource(construct) && construct.stack === stack)) {
    const entry = template.Resources[stack.resolve(resource.logicalId)];
    entry.Metadata = { 'aws:cdk:path': resource.node.path };
    const nested = constructs.find((construct) => construct.nestedStackResource === resource);
    if (nested) {
      entry.Template = templateOf(nested);
    }
  }
  return template;
}

/** Returns the release's template as CloudFormation evaluates it. */
function release(codeBucket) {
  const template = readTemplate();
  const values = { ...Object.fromEntries(Object.entries(template.Parameters).map(([name, { Default }]) => [name, Default])), codeBucket };
  const evaluator = new Evaluator(template, values);
  return { Description: template.Description, Resources: evaluator.section('Resources'), Outputs: evaluator.section('Outputs'), CodeBucket: codeBucket };
}

const shapes = {
  'spillway deploy': [{ Name: 'Shop', ...release('spillway-releases-111122223333-eu-west-1') }],
  'the template': [{ Name: 'Shop', ...release('own-bucket') }],
  SAM: [{ Name: 'Shop', Resources: { Queue: { Type: 'AWS::CloudFormation::Stack', Template: release('own-bucket') } } }],
};
for (const [name, build] of Object.entries(apps)) {
  using folder = fs.mkdtempDisposableSync(path.join(os.tmpdir(), 'spillway-shapes-'));
  // Copies of one app have the same construct paths, so each stack gets an app of its own.
  const newStack = (id, props) => {
    const outdir = fs.mkdtempSync(path.join(folder.path, 'app-'));
    return new cdk.Stack(new cdk.App({ outdir, builtinCloudFormationValidation: false }), id, props);
  };
  const shop = newStack('Shop');
  shapes[name] = [shop, ...(build(shop, newStack) ?? [])].map((stack) => {
    stack.node.root.synth();
    return Object.assign(templateOf(stack), { Name: stack.stackName });
  });
}
console.log(JSON.stringify(shapes));
