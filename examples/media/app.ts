import { App, CfnOutput, Duration, Stack, Validations } from "aws-cdk-lib";
import { HttpApi, HttpMethod, HttpStage, LogGroupLogDestination } from "aws-cdk-lib/aws-apigatewayv2";
import { HttpUserPoolAuthorizer } from "aws-cdk-lib/aws-apigatewayv2-authorizers";
import { HttpLambdaIntegration } from "aws-cdk-lib/aws-apigatewayv2-integrations";
import { UserPool } from "aws-cdk-lib/aws-cognito";
import { Key } from "aws-cdk-lib/aws-kms";
import { Code, Function as Lambda, Runtime } from "aws-cdk-lib/aws-lambda";
import { LogGroup } from "aws-cdk-lib/aws-logs";
import { Secret } from "aws-cdk-lib/aws-secretsmanager";
import { AwsSolutionsChecks } from "cdk-nag";
import { JobQueue, SpillwayEventSource, Topic, TriggerMode } from "spillway-cdk";
import { Spillway } from "spillway-cdk-deployment";

const app = new App();
const stack = new Stack(app, "Media");
const api = new HttpApi(stack, "Api", { createDefaultStage: false });
const logGroup = new LogGroup(stack, "Logs");

// The queue. The page uploads straight to its bucket, so the bucket must allow the page's origin.
const encryptionKey = new Key(stack, "Key", { enableKeyRotation: true });
const deployment = new Spillway(stack, "Spillway", { encryptionKey, corsOrigins: [api.apiEndpoint], arch: app.node.tryGetContext("arch") });
const recordings = new JobQueue(stack, "Recordings", { deployment, name: "recordings", maxInFlightPerKey: 2 }); // the key is the customer
export const failed = new Topic(stack, "Failed", { deployment, name: "recordings.dead", retentionAge: Duration.days(14) });

const analyze = new Lambda(stack, "Analyze", {
  runtime: Runtime.PYTHON_3_15, code: Code.fromAsset("dist/analyze"), handler: "analyze.handler", // package.json installs wheels for this runtime
  memorySize: 1769, timeout: Duration.minutes(10), logGroup, // this much memory comes with a whole CPU
});
analyze.addEventSource(SpillwayEventSource.fromJobQueue(recordings, { mode: TriggerMode.ASYNC, jobTimeout: Duration.minutes(11) }));

// Each user is a customer. Only an administrator can add one.
const passwordPolicy = { minLength: 12, requireLowercase: true, requireUppercase: true, requireDigits: true, requireSymbols: true };
const users = new UserPool(stack, "Users", { passwordPolicy });
const client = users.addClient("Page", {
  authFlows: { userPassword: true }, disableOAuth: true, preventUserExistenceErrors: true, idTokenValidity: Duration.hours(8),
});
const ticketSecret = new Secret(stack, "TicketSecret", { generateSecretString: { passwordLength: 64 } });
const signInUrl = `https://cognito-idp.${stack.region}.${stack.urlSuffix}/`;
const backend = new Lambda(stack, "Backend", {
  runtime: Runtime.NODEJS_26_X, code: Code.fromAsset("dist/backend"), handler: "index.handler",
  memorySize: 512, timeout: Duration.seconds(25), logGroup,
  environment: { TICKET_SECRET_ARN: ticketSecret.secretArn, SIGN_IN_URL: signInUrl, CLIENT_ID: client.userPoolClientId },
});
ticketSecret.grantRead(backend);
recordings.grantSubmit(backend); // this also sets SPILLWAY_ENDPOINT

const integration = new HttpLambdaIntegration("Backend", backend);
const authorizer = new HttpUserPoolAuthorizer("Users", users, { userPoolClients: [client] });
for (const path of ["/uploads", "/jobs", "/status", "/cancel"]) api.addRoutes({ path, methods: [HttpMethod.POST], integration, authorizer });
const publicRoutes = ["/", "/page.js", "/config"].flatMap((path) => api.addRoutes({ path, methods: [HttpMethod.GET], integration }));
const accessLogSettings = { destination: new LogGroupLogDestination(logGroup) };
const stage = new HttpStage(stack, "Stage", { httpApi: api, autoDeploy: true, accessLogSettings });
export const outputs = [new CfnOutput(stack, "Page", { value: stage.url }), new CfnOutput(stack, "UserPool", { value: users.userPoolId })];

// cdk-nag fails the synthesis for any finding that has no reason here or in Spillway's constructs.
Validations.of(app).addPlugins(new AwsSolutionsChecks(app));
for (const [resources, rule, reason] of [
  [publicRoutes, "APIG4", "The sign-in page is public, and holds no customer's data."],
  [[analyze, backend], "IAM4", "AWSLambdaBasicExecutionRole only allows writing logs."],
  [[ticketSecret], "SMG4", "Only the backend reads the secret, and replacing it invalidates the tickets of running uploads."],
  [[users], "COG2", "The page has no form for a second factor."],
  [[users], "COG8", "Threat protection needs Cognito's Plus plan, which has no free tier."],
] as const) {
  for (const resource of resources) Validations.of(resource).acknowledge({ id: `AwsSolutions-${rule}`, reason });
}
