const fs = require('node:fs');
const os = require('node:os');
const path = require('node:path');
const { after } = require('node:test');
const cdk = require('aws-cdk-lib');

const folder = fs.mkdtempSync(path.join(os.tmpdir(), 'spillway-test-'));
after(() => fs.rmSync(folder, { recursive: true }));

/** Returns a stack in a new app. */
function newStack(props = {}, appProps = {}) {
  const app = new cdk.App({ outdir: fs.mkdtempSync(path.join(folder, 'app-')), builtinCloudFormationValidation: false, ...appProps });
  return new cdk.Stack(app, 'Shop', props);
}

/** Synthesizes the app, and returns the stack's template. */
function synthesize(stack) {
  return stack.node.root.synth().getStackByName(stack.stackName).template;
}

/** Returns the properties of the resources of a type whose logical IDs contain a text. */
function find(template, type, text = '') {
  return Object.entries(template.Resources)
    .filter(([id, resource]) => resource.Type === `AWS::${type}` && id.includes(text))
    .map(([, resource]) => resource.Properties);
}

function idsOf(template, type) {
  return Object.keys(template.Resources).filter((id) => template.Resources[id].Type === type);
}

/** Returns the logical IDs that CloudFormation finishes before it starts on a resource. */
function earlierThan(template, id) {
  const found = new Set([id]);
  for (const each of found) {
    JSON.stringify(template.Resources[each]).split('"').filter((word) => Object.hasOwn(template.Resources, word)).forEach((word) => found.add(word));
  }
  return [...found].slice(1);
}

function newFunction(scope, id) {
  const { Function, Runtime, Code } = cdk.aws_lambda;
  const role = new cdk.aws_iam.Role(scope, `${id}Role`, { assumedBy: new cdk.aws_iam.ServicePrincipal('lambda.amazonaws.com') });
  // cdk-nag wants the latest version of a managed runtime, which changes with the CDK.
  return new Function(scope, id, { role, runtime: Runtime.PROVIDED_AL2023, handler: 'bootstrap', code: Code.fromAsset(__dirname) });
}

module.exports = { earlierThan, find, idsOf, newFunction, newStack, synthesize };
