const assert = require('node:assert/strict');
const { spawnSync } = require('node:child_process');
const fs = require('node:fs');
const path = require('node:path');
const { test } = require('node:test');
const cdk = require('aws-cdk-lib');
const { Topic } = require('spillway-cdk');
const { Spillway } = require('..');
const release = require('../release/template.json');
const { find, newFunction, newStack, synthesize } = require('./support');

const { Duration, Size, aws_iam: iam } = cdk;
const SECRET = 'arn:aws:secretsmanager:us-east-1:111122223333:secret:keys-AbCdEf';
const JWT = { auth: 'jwt', jwtIssuer: 'https://issuer.example', jwtAudience: ['shop', 'admin'] };

/** Synthesizes a deployment. props may be a function of the stack. */
function deploy(props, stackProps) {
  const stack = newStack(stackProps);
  const deployment = new Spillway(stack, 'Spillway', typeof props === 'function' ? props(stack) : props);
  return { deployment, stack, template: synthesize(stack) };
}

const consume = (template) => find(template, 'Lambda::Function', 'Consume')[0];
const recovery = (template) => find(template, 'DynamoDB::Table')[0].PointInTimeRecoverySpecification;
const parameter = (stack, type) => new cdk.CfnParameter(stack, 'Given', { type });

test('a deployment has the default settings, and no parameter or condition', () => {
  const { template } = deploy();
  assert.equal(recovery(template).RecoveryPeriodInDays, 35); // a shorter default would expire the history of existing stacks
  assert.equal(consume(template).Environment.Variables.SPILLWAY_METRICS, 'bulk');
  assert.equal(consume(template).Environment.Variables.SPILLWAY_POLL_PAUSE, '5s');
  assert.deepEqual(find(template, 'CloudWatch::Dashboard'), []);
  assert.deepEqual(Object.keys(template.Parameters), ['BootstrapVersion']);
  assert.doesNotMatch(JSON.stringify(template), /Fn::If|Fn::FindInMap|"Conditions"|AWS::NoValue|Token\[/);
  assert.ok(Object.keys(template.Resources).length < 170, 'the README states the number of resources');
});

test('the lean preset keeps its own defaults', () => {
  const { template } = deploy({ preset: 'lean' });
  assert.notEqual(recovery(template)?.PointInTimeRecoveryEnabled, true);
  assert.equal(consume(template).MemorySize, 256);
  assert.equal(find(template, 'Lambda::Url').length, 1);
});

test('typed settings reach the resources', () => {
  const { template } = deploy((stack) => ({
    ...JWT,
    dashboard: true,
    recoveryDays: 3,
    pollPause: Duration.millis(1500),
    pollPauseAfter: Duration.hours(1),
    producerLinger: Duration.millis(20),
    oldestMessageAge: Duration.minutes(5),
    defaultMaxBacklogBytes: Size.gibibytes(1),
    tableCapacity: { read: 20, write: 30 },
    logRetentionDays: 90,
    corsOrigins: ['https://shop.example', new cdk.CfnParameter(stack, 'Origin').valueAsString],
    alarmTopic: new cdk.aws_sns.Topic(stack, 'Alarms'),
  }));
  const environments = Object.assign({}, ...find(template, 'Lambda::Function').map((fn) => fn.Environment?.Variables));
  const want = { POLL_PAUSE: '1.5s', POLL_PAUSE_AFTER: '1h0m0s', PRODUCER_LINGER: '20ms', OLDEST_MESSAGE_AGE: '300s', DEFAULT_MAX_BACKLOG_BYTES: '1073741824' };
  for (const [name, value] of Object.entries(want)) {
    assert.equal(environments[`SPILLWAY_${name}`], value, name);
  }
  assert.equal(recovery(template).RecoveryPeriodInDays, 3);
  assert.equal(find(template, 'CloudWatch::Dashboard').length, 1);
  assert.deepEqual(find(template, 'DynamoDB::Table')[0].ProvisionedThroughput, { ReadCapacityUnits: 20, WriteCapacityUnits: 30 });
  assert.deepEqual(new Set(find(template, 'Logs::LogGroup').map((group) => group.RetentionInDays)), new Set([90]));
  assert.deepEqual(find(template, 'ApiGatewayV2::Authorizer')[0].JwtConfiguration.Audience, ['shop', 'admin']);
  assert.deepEqual(find(template, 'ApiGatewayV2::Api')[0].CorsConfiguration.AllowOrigins, ['https://shop.example', { Ref: 'Origin' }]);
  assert.match(find(template, 'CloudWatch::Alarm')[0].AlarmActions[0].Ref, /^Alarms/);
});

test('invalid settings fail at synthesis', () => {
  for (const [props, message] of [
    [{ recoveryDays: 36, rateLimit: 0 }, /Shop\/Spillway: rateLimit must be at least 1, not "0"; recoveryDays must be 0 to 35, not "36"/],
    [{ logRetentionDays: 2 }, /logRetentionDays must be one of .*30/],
    [{ functionMemory: 256.5 }, /functionMemory must be a whole number/],
    [{ functionMemory: 1024, maxMemory: 512 }, /functionMemory must be at most maxMemory/],
    [{ pollPause: Duration.minutes(2) }, /pollPause must be a duration from 0s to 60s, not "2m0s"/],
    [{ oldestMessageAge: Duration.seconds(59) }, /at least a minute/],
    [{ defaultRetention: 'a week' }, /defaultRetention .* as in 7d/],
    [{ arch: 'riscv' }, /arch must be arm64 or amd64/],
    [{ auth: 'jwt' }, /auth=jwt requires jwtIssuer and jwtAudience/],
    [{ jwtIssuer: 'https://issuer.example' }, /require auth=jwt/],
    [{ corsOrigins: ['https://a.example,https://b.example'] }, /without commas/],
    [(stack) => ({ corsOrigins: parameter(stack, 'CommaDelimitedList').valueAsList }), /length of corsOrigins must be known/],
    [(stack) => ({ recoveryDays: parameter(stack, 'Number').valueAsNumber }), /recoveryDays decides which resources exist/],
    [(stack) => ({ bucket: new cdk.aws_s3.Bucket(stack, 'Old') }), /bucket and table must be set together/],
    [(stack) => ({ sqsKeys: cdk.aws_secretsmanager.Secret.fromSecretNameV2(stack, 'Keys', 'keys') }), /complete ARN/],
  ]) {
    assert.throws(() => deploy(props), message);
  }
});

test('each function gets its archive as an asset', () => {
  for (const [arch, processor] of [['arm64', 'arm64'], ['amd64', 'x86_64']]) {
    const { stack, template } = deploy({ arch });
    for (const [id, archive] of [['Produce', 'produce'], ['Consume', 'consume'], ['FanOut', 'consume'], ['Provider', 'provider']]) {
      const [fn] = find(template, 'Lambda::Function', id);
      assert.deepEqual(fn.Architectures, [processor]);
      assert.equal(fs.readFileSync(path.join(stack.node.root.outdir, `asset.${fn.Code.S3Key}`), 'utf8'), `${archive} for ${arch}`);
    }
  }
});

test('an existing bucket and table replace those of the deployment', () => {
  const { template, deployment } = deploy((stack) => ({
    bucket: cdk.aws_s3.Bucket.fromBucketName(stack, 'Bucket', 'old-bucket'),
    table: cdk.aws_dynamodb.Table.fromTableName(stack, 'Table', 'old-table'),
  }));
  assert.deepEqual([...find(template, 'S3::Bucket'), ...find(template, 'DynamoDB::Table')], []);
  assert.equal(consume(template).Environment.Variables.SPILLWAY_TABLE, 'old-table');
  assert.equal(deployment.bucket.bucketName, 'old-bucket');
});

test('the logical IDs are those of the release, and the data is retained', () => {
  const { template, deployment, stack } = deploy();
  for (const id of Object.keys(template.Resources)) {
    assert.ok(id in release.Resources, id);
  }
  const deletionPolicy = (name) => template.Resources[stack.resolve(name).Ref].DeletionPolicy;
  assert.equal(deletionPolicy(deployment.bucket.bucketName), 'RetainExceptOnCreate');
  assert.equal(deletionPolicy(deployment.table.tableName), 'Retain');
});

test('two deployments and the outputs of the app share a stack', () => {
  const stack = newStack();
  const first = new Spillway(stack, 'Spillway');
  const second = new Spillway(stack, 'Second', { exportPrefix: 'Second' });
  for (const [id, value] of Object.entries({ ApiUrl: first.url, BucketName: second.bucket.bucketName })) {
    assert.ok(new cdk.CfnOutput(stack, id, { value }));
  }
  const template = synthesize(stack);
  assert.equal(find(template, 'DynamoDB::Table').length, 2);
  assert.match(template.Outputs.BucketName.Value.Ref, /^Second/);
  const exported = Object.values(template.Outputs).flatMap((output) => output.Export?.Name ?? []);
  const names = ['ApiId', 'ApiUrl', 'DispatcherRoleArn', 'ProviderArn'];
  assert.deepEqual(exported, [
    ...names.map((name) => ({ 'Fn::Join': ['', [{ Ref: 'AWS::StackName' }, `-${name}`]] })),
    ...names.map((name) => `Second-${name}`),
  ]);
  assert.throws(() => new Spillway(stack, 'Third', { exportPrefix: 'Shop' }), /Shop\/Spillway has exports of the same names/);
});

test('the tags and the permissions boundary of the app apply', () => {
  const stack = newStack({ permissionsBoundary: cdk.PermissionsBoundary.fromArn('arn:aws:iam::111122223333:policy/app') });
  cdk.Tags.of(stack.node.root).add('team', 'shop');
  assert.ok(new Spillway(stack, 'Spillway', { permissionsBoundary: iam.ManagedPolicy.fromManagedPolicyName(stack, 'Own', 'own') }));
  const template = synthesize(stack);
  assert.deepEqual(new Set(find(template, 'IAM::Role').map((role) => role.PermissionsBoundary)), new Set(['arn:aws:iam::111122223333:policy/app']));
  for (const type of ['IAM::Role', 'Lambda::Function', 'S3::Bucket', 'DynamoDB::Table', 'Logs::LogGroup']) {
    assert.deepEqual(new Set(find(template, type).map((resource) => JSON.stringify(resource.Tags))), new Set(['[{"Key":"team","Value":"shop"}]']), type);
  }
});

test('function URLs are refused in a region without them', (t) => {
  const env = { region: 'il-central-1' };
  assert.throws(() => deploy({ preset: 'lean' }, { env }), /il-central-1 has no Lambda function URLs.*set functionUrls to false/);
  assert.equal(deploy({ preset: 'lean', functionUrls: false }, { env }).deployment.functionUrl, undefined);
  t.after(() => delete process.env.SPILLWAY_SKIP_REGION_CHECK);
  process.env.SPILLWAY_SKIP_REGION_CHECK = 'true';
  assert.ok(deploy({ preset: 'lean' }, { env }).deployment.functionUrl);
});

test('a grant fails if callers use tokens', () => {
  const stack = newStack();
  const topic = new Topic(stack, 'Orders', { deployment: new Spillway(stack, 'Spillway', JWT), name: 'orders' });
  assert.throws(() => topic.grantSend(newFunction(stack, 'Checkout')), /authorized by tokens/);
});

test("synthesis prints nothing, with the CDK's validation of the template", () => {
  const program = `
    const cdk = require('aws-cdk-lib');
    const { Spillway } = require('..');
    const app = new cdk.App({ outdir: process.argv[1], builtinCloudFormationValidation: true });
    new Spillway(new cdk.Stack(app, 'Default'), 'Spillway');
    const stack = new cdk.Stack(app, 'Other');
    const sqsKeys = cdk.aws_secretsmanager.Secret.fromSecretCompleteArn(stack, 'Keys', '${SECRET}');
    new Spillway(stack, 'Queue', { preset: 'lean', dashboard: true, sqsKeys, corsOrigins: ['https://shop.example'] });
    app.synth().stacks.flatMap((artifact) => artifact.messages).forEach((message) => console.log(message));`;
  const { status, stdout, stderr } = spawnSync(process.execPath, ['-e', program, newStack().node.root.outdir], { cwd: __dirname, encoding: 'utf8' });
  assert.deepEqual({ status, stdout, stderr }, { status: 0, stdout: '', stderr: '' });
});

test('the outputs have the names in which `spillway doctor` looks for the deployment', () => {
  const stack = newStack();
  assert.ok(new Spillway(stack, 'Queue'));
  const names = Object.keys(synthesize(stack).Outputs).map((name) => /^QueueOutputs(.+)[0-9A-F]{8}$/.exec(name)?.[1]);
  assert.deepEqual(['ApiUrl', 'TableName', 'BucketName', 'Version'].filter((name) => !names.includes(name)), []);
});

test('an origin with a final slash is refused, because no browser sends one', () => {
  assert.throws(() => new Spillway(newStack(), 'Spillway', { corsOrigins: ['https://app.example/'] }), /corsOrigins must be .* without a path/);
});
