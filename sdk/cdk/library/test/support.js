const { mkdtempSync, rmSync } = require('node:fs');
const { tmpdir } = require('node:os');
const { join } = require('node:path');
const { App, CfnResource, Stack } = require('aws-cdk-lib');
const { Role, ServicePrincipal } = require('aws-cdk-lib/aws-iam');
const lambda = require('aws-cdk-lib/aws-lambda');
const { Deployment } = require('..');

const output = mkdtempSync(join(tmpdir(), 'spillway-cdk-'));
process.on('exit', () => rmSync(output, { recursive: true }));

/** The CDK's own validation of templates takes seconds to start. */
function newApp(props = {}) {
  return new App({ outdir: mkdtempSync(join(output, 'app-')), builtinCloudFormationValidation: false, ...props });
}

/** Returns a stack that uses the deployment of the stack Queue. */
function newService(app = newApp(), id = 'Service', props = {}) {
  const stack = new Stack(app, id, props);
  return { app, stack, deployment: Deployment.fromStack(stack, 'Spillway', 'Queue') };
}

/** Stands for the class Spillway, whose package depends on this one. */
class OwnDeployment extends Deployment {
  constructor(scope, id, { usesTokens } = {}) {
    super(scope, id);
    const add = (name) => {
      const resource = new CfnResource(this, name, { type: `Custom::${name}`, properties: { ServiceToken: 'provider' } });
      resource.overrideLogicalId(name);
      return resource;
    };
    this.apiId = add('Api').ref;
    this.url = `https://${this.apiId}.example.com/`;
    this.providerArn = add('Provider').ref;
    this.dispatcherRoleArn = add('Dispatcher').ref;
    this.resources = { tableName: add('Table').ref, ready: [add('Ready')], api: [add('Route')], usesTokens };
  }
}

function newFunction(scope, id, props = {}) {
  const code = lambda.Code.fromInline('def handler(event, context): pass');
  const fn = new lambda.Function(scope, id, { runtime: lambda.Runtime.PYTHON_3_14, handler: 'index.handler', code, ...props });
  fn.node.defaultChild.overrideLogicalId(id);
  return fn;
}

function newRole(scope, id) {
  return new Role(scope, id, { assumedBy: new ServicePrincipal('lambda.amazonaws.com') });
}

/** Replaces the intrinsic functions in a part of a template with text such as <Bill.Arn>. */
function plain(value) {
  if (Array.isArray(value)) return value.map(plain);
  if (typeof value !== 'object') return value;
  if (value['Fn::Join']) return value['Fn::Join'][1].map(plain).join(value['Fn::Join'][0]);
  const reference = value.Ref ?? value['Fn::GetAtt']?.join('.') ?? value['Fn::ImportValue'] ?? value['Fn::GetStackOutput']?.OutputName;
  return reference ? `<${reference}>` : Object.fromEntries(Object.entries(value).map(([key, child]) => [key, plain(child)]));
}

/** Returns the resources of a type, each with its logical ID. It fails if the stack's resources depend on each other in a cycle. */
function resourcesOf(stack, type) {
  const { Template } = require('aws-cdk-lib/assertions');
  return Object.entries(Template.fromStack(stack).findResources(type)).map(([id, resource]) => ({ id, ...plain(resource) }));
}

/** Returns the stack's only Custom::SpillwayDeclarations of a kind, with its parsed document and topics. */
function documentOf(stack, kind) {
  const found = resourcesOf(stack, 'Custom::SpillwayDeclarations').filter(({ id }) => id.startsWith(`Spillway${kind}`));
  if (found.length !== 1) throw new Error(`${stack.node.path} has ${found.length} resources for ${kind}`);
  const document = JSON.parse(found[0].Properties.Declarations);
  return { ...found[0], document, topics: document.topics };
}

const declarationsOf = (stack) => documentOf(stack, 'Declarations');
const triggersOf = (stack) => documentOf(stack, 'Triggers');

/** Returns the routes that the stack's policies allow, as in POST/v1/topics/orders/messages. */
function routesOf(stack) {
  const statements = resourcesOf(stack, 'AWS::IAM::Policy').flatMap((policy) => policy.Properties.PolicyDocument.Statement);
  return statements.flatMap((statement) => statement.Resource).map((arn) => arn.split('/$default/')[1]);
}

function endpointOf(fn) {
  const resource = resourcesOf(Stack.of(fn), 'AWS::Lambda::Function').find(({ id }) => id === fn.node.id);
  return resource.Properties.Environment?.Variables.SPILLWAY_ENDPOINT;
}

function warningsOf(construct) {
  return construct.node.metadata.filter(({ type }) => type === 'aws:cdk:warning').map(({ data }) => data);
}

module.exports = { OwnDeployment, declarationsOf, endpointOf, newApp, newFunction, newRole, newService, resourcesOf, routesOf, triggersOf, warningsOf };
