const assert = require('node:assert/strict');
const { join } = require('node:path');
const { test } = require('node:test');
const { Stack } = require('aws-cdk-lib');
const { run, snippetsOf } = require('./snippets');
const { declarationsOf, endpointOf, newApp, newFunction, newRole } = require('./support');

test("the README's TypeScript compiles, and passes the CDK's validation of templates", () => {
  const stack = new Stack(newApp({ builtinCloudFormationValidation: true }), 'Shop');
  const [bill, checkout, encode] = ['Bill', 'Checkout', 'Encode'].map((id) => ['aws_lambda.IFunction', newFunction(stack, id)]);
  const worker = ['aws_iam.IRole', newRole(stack, 'Worker')];
  const given = { stack: ['Stack', stack], worker, bill, checkout, encode };
  run(snippetsOf(join(__dirname, '..', 'README.md')).join(''), given);

  const { Properties, topics } = declarationsOf(stack);
  assert.deepEqual(Object.keys(topics), ['orders']);
  assert.deepEqual(Object.keys(JSON.parse(Properties.Declarations)['job-queues']), ['videos']);
  assert.deepEqual([Properties.DeleteData, endpointOf(checkout[1])], [true, '<Queues-ApiUrl>']);
});
