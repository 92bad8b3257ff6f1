const assert = require('node:assert/strict');
const { test } = require('node:test');
const cdk = require('aws-cdk-lib');
const { Template } = require('aws-cdk-lib/assertions');
const { JobQueue, SpillwayEventSource, Topic } = require('spillway-cdk');
const { Spillway } = require('..');
const { earlierThan, idsOf, newFunction, newStack, synthesize } = require('./support');

const corsOf = (template) => template.Resources[idsOf(template, 'Custom::SpillwayBucketCors')[0]].Properties;

test('a triggered sender waits for its topic and for the whole API, with few dependencies', () => {
  const stack = newStack();
  const orders = new Topic(stack, 'Orders', { deployment: new Spillway(stack, 'Queue'), name: 'orders' });
  const fn = newFunction(stack, 'Bill');
  fn.addEventSource(new SpillwayEventSource(orders, 'billing'));
  orders.grantSend(fn);

  const template = Template.fromStack(stack).toJSON(); // which fails for a cycle
  const bill = stack.getLogicalId(fn.node.defaultChild);
  const needed = ['Route', 'Stage'].flatMap((type) => idsOf(template, `AWS::ApiGatewayV2::${type}`));
  needed.push(...Object.keys(template.Resources).filter((id) => id.startsWith('SpillwayDeclarations')));
  needed.push(...idsOf(template, 'AWS::Lambda::Permission').filter((id) => id.startsWith('Queue')));
  const earlier = earlierThan(template, bill);
  assert.deepEqual([needed.length > 70, needed.filter((id) => !earlier.includes(id))], [true, []]);
  assert.ok(template.Resources[bill].DependsOn.length < 12, template.Resources[bill].DependsOn.join());
});

test('a page can upload if CloudFront serves it together with a function that has a grant', () => {
  const stack = newStack();
  const backend = newFunction(stack, 'Backend');
  const origin = new cdk.aws_cloudfront_origins.FunctionUrlOrigin(backend.addFunctionUrl());
  const site = new cdk.aws_cloudfront.Distribution(stack, 'Site', { defaultBehavior: { origin } });
  const deployment = new Spillway(stack, 'Spillway', { uploadOrigins: [`https://${site.distributionDomainName}`, 'http://localhost:3000'] });
  new JobQueue(stack, 'Videos', { deployment, name: 'videos' }).grantSubmit(backend);

  const template = Template.fromStack(stack).toJSON();
  assert.match(JSON.stringify(corsOf(template).UploadOrigins), /"https:\/\/",.*"DomainName".*",http:\/\/localhost:3000"/);
  assert.ok(earlierThan(template, stack.getLogicalId(backend.node.defaultChild)).includes(idsOf(template, 'Custom::SpillwayDeclarations')[0]));
  assert.doesNotMatch(JSON.stringify(template), /CorsConfiguration/);
});

test('corsOrigins reaches an existing bucket', () => {
  const stack = newStack();
  const existing = { bucket: cdk.aws_s3.Bucket.fromBucketName(stack, 'B', 'old'), table: cdk.aws_dynamodb.Table.fromTableName(stack, 'T', 'old') };
  assert.ok(new Spillway(stack, 'Spillway', { ...existing, corsOrigins: ['https://a.example', 'https://b.example'] }));
  const { Bucket, Existing, Origins } = corsOf(synthesize(stack));
  assert.deepEqual([Bucket, Existing, Origins], ['old', 'true', 'https://a.example,https://b.example']);
});
