const assert = require('node:assert/strict');
const { test } = require('node:test');
const cdk = require('aws-cdk-lib');
const { Template } = require('aws-cdk-lib/assertions');
const { Spillway } = require('..');
const { earlierThan, find, idsOf, newStack, synthesize } = require('./support');

const BOUNDARY = 'arn:aws:iam::111122223333:policy/boundary';

const retained = (template) => Object.values(template.Resources).filter((resource) => /Retain/.test(`${resource.DeletionPolicy} ${resource.UpdateReplacePolicy}`));
const warningsOf = (stack) => stack.node.root.synth().getStackByName('Shop').messages.map(({ entry }) => entry.data).join();

for (const id of ['Spillway', 'Queue']) {
  test(`with destroyData, nothing of the deployment ${id} outlives the stack, and no logical ID changes`, () => {
    const [kept, destroyed] = [false, true].map((destroyData) => {
      const stack = newStack();
      const permissionsBoundary = cdk.aws_iam.ManagedPolicy.fromManagedPolicyArn(stack, 'Boundary', BOUNDARY);
      assert.ok(new Spillway(stack, id, { destroyData, permissionsBoundary }));
      assert.equal(warningsOf(stack), '');
      return Template.fromStack(stack).toJSON(); // which fails for a cycle
    });
    assert.deepEqual(new Set(retained(kept).map(({ Type }) => Type.split('::')[2])), new Set(['Table', 'Bucket', 'BucketPolicy', 'LogGroup']));
    assert.deepEqual([find(kept, 'DynamoDB::Table')[0].DeletionProtectionEnabled, idsOf(kept, 'Custom::S3AutoDeleteObjects')], [true, []]);

    assert.deepEqual([find(destroyed, 'DynamoDB::Table')[0].DeletionProtectionEnabled, retained(destroyed)], [false, []]);
    assert.deepEqual(Object.keys(kept.Resources).filter((each) => !(each in destroyed.Resources)), []);
    assert.deepEqual(new Set(find(destroyed, 'IAM::Role').map((role) => role.PermissionsBoundary)), new Set([BOUNDARY]));
    const [policy, ...others] = find(destroyed, 'S3::BucketPolicy');
    assert.deepEqual([policy.PolicyDocument.Statement.map(({ Effect }) => Effect), others], [['Deny', 'Deny', 'Allow'], []]);
    const [emptier] = idsOf(destroyed, 'Custom::S3AutoDeleteObjects');
    // The Go construct's tests have the same ID, and internal/aws/deployed finds it by the prefix and the number of hashes.
    assert.match(emptier, id === 'Spillway' ? /^SpillwayBucketAutoDeleteObjectsCustomResource287B2E4A$/ : /^QueueSpillwayBucketAutoDeleteObjectsCustomResource287B2E4A\w{8}$/);
    const writers = idsOf(destroyed, 'AWS::Lambda::Function').filter((each) => !/KeyGuard|AutoDelete/.test(each));
    assert.deepEqual(writers.map((fn) => earlierThan(destroyed, fn).includes(emptier)), Array(7).fill(true));
  });
}

test('destroyData is refused with an existing table and bucket', () => {
  const stack = newStack();
  const existing = { bucket: cdk.aws_s3.Bucket.fromBucketName(stack, 'B', 'old'), table: cdk.aws_dynamodb.Table.fromTableName(stack, 'T', 'old') };
  assert.throws(() => new Spillway(stack, 'Spillway', { ...existing, destroyData: true }), /first deploy without destroyData/);
});

test('a removal policy alone leaves the table protected, and warns', () => {
  const stack = newStack();
  assert.ok(new Spillway(stack, 'Spillway'));
  cdk.RemovalPolicies.of(stack).destroy();
  assert.equal(find(synthesize(stack), 'DynamoDB::Table')[0].DeletionProtectionEnabled, true);
  assert.match(warningsOf(stack), /set destroyData/);
});
