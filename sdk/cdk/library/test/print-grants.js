// Reads cases of grants from tests/external/cdklibrary, and prints the template or the error of each.
const { readFileSync } = require('node:fs');
const { Stack } = require('aws-cdk-lib');
const { Group, Role, User } = require('aws-cdk-lib/aws-iam');
const { Deployment, JobQueue, Subscription, Topic } = require('..');
const { newApp, newRole } = require('./support');

const grantees = {
  role: newRole,
  roleInAnotherRegion: newRole,
  user: (stack, id) => new User(stack, id),
  group: (stack, id) => new Group(stack, id),
  importedRole: (stack, id) => Role.fromRoleName(stack, id, 'existing'),
  immutableRole: (stack, id) => Role.fromRoleName(stack, id, 'existing', { mutable: false }),
  importedUser: (stack, id) => User.fromUserName(stack, id, 'existing'),
  importedGroup: (stack, id) => Group.fromGroupName(stack, id, 'existing'),
};

function grant(deployment, grantee, { Right: right, Names: names }) {
  if (right === 'settle') {
    const topic = Topic.fromName(deployment, 'Topic', deployment, names[0]);
    new Subscription(topic, 'Subscription', { topic, name: names[1] }).grantSettle(grantee);
  } else if (right === 'submitAndWork') {
    for (const queue of names.map((name) => JobQueue.fromName(deployment, name, deployment, name))) {
      queue.grantSubmit(grantee);
      queue.grantWork(grantee);
    }
  } else if (right === 'routes') {
    deployment.grantRoutes(grantee, ...names);
  } else {
    deployment.grant(grantee, right, ...names);
  }
}

const app = newApp();
const errors = JSON.parse(readFileSync(0, 'utf8')).map(({ Grantee: kind, Grants: grants }, i) => {
  const stack = new Stack(app, `Case${i}`, { env: { region: 'eu-west-1' } });
  const home = kind === 'roleInAnotherRegion' ? new Stack(app, `Home${i}`, { env: { region: 'us-east-1' } }) : stack;
  const deployment = Deployment.fromStack(home, 'Spillway', 'Queue');
  const grantee = grantees[kind](stack, 'Grantee');
  try {
    grants.forEach((call) => grant(deployment, grantee, call));
    return undefined;
  } catch (error) {
    return error.message;
  }
});

const assembly = app.synth();
const outcomes = errors.map((error, i) => {
  const resources = Object.entries(assembly.getStackByName(`Case${i}`).template.Resources ?? {});
  const ofGrants = resources.filter(([, resource]) => resource.Type !== 'Custom::SpillwayDeclarations');
  // A subscription is declared here only to get its grant.
  ofGrants.forEach(([, resource]) => resource.DependsOn?.every((id) => id.startsWith('SpillwayDeclarations')) && delete resource.DependsOn);
  return error ? { Error: error } : { Resources: ofGrants.length > 0 ? Object.fromEntries(ofGrants) : undefined };
});
console.log(JSON.stringify(outcomes));
