// A team's trial of Spillway, and a service that is deployed once for each value of the context key `copy`. TestTeamApp deploys it.
import { App, CfnOutput, CfnResource, RemovalPolicy, Stack } from "aws-cdk-lib";
import { AccountRootPrincipal, Role } from "aws-cdk-lib/aws-iam";
import { Code, Function as Lambda, Runtime } from "aws-cdk-lib/aws-lambda";
import { Bucket } from "aws-cdk-lib/aws-s3";
import { Construct } from "constructs";
import { Deployment, SpillwayEventSource, Topic } from "spillway-cdk";
import { Spillway } from "spillway-cdk-deployment";

class Messaging extends Construct {
  readonly deployment: Spillway = new Spillway(this, "Queue", { arch: this.node.tryGetContext("arch"), destroyData: true });
}

const app = new App();
const copy: string | undefined = app.node.tryGetContext("copy");

if (copy === undefined) {
  const team = new Stack(app, "Team");
  const { deployment } = new Messaging(team, "Messaging");
  // The CDK's function that empties the bucket needs the AWS SDK, which Lambda has and the emulator lacks.
  const emptier = team.node.findChild("Custom::S3AutoDeleteObjectsCustomResourceProvider").node.findChild("Handler") as CfnResource;
  emptier.addPropertyOverride("Environment.Variables.NODE_PATH", `${import.meta.dirname}/node_modules`);
  // The commands must not take the team's own bucket for the deployment's.
  const bucket = new Bucket(team, "Bucket", { removalPolicy: RemovalPolicy.DESTROY });
  void new CfnOutput(team, "BucketName", { value: bucket.bucketName });
  void new CfnOutput(team, "Messages", { value: deployment.bucket.bucketName });
  void new CfnOutput(team, "Records", { value: deployment.table.tableName });
  void new CfnOutput(team, "Endpoint", { value: deployment.url });
} else {
  const service = new Stack(app, "Service", { stackName: `Service-${copy}` });
  const orders = new Topic(service, "Orders", { deployment: Deployment.fromStack(service, "Spillway", "Team"), name: `orders-${copy}` });
  const code = Code.fromInline("def handler(event: object, context: object) -> None: pass");
  const bill = new Lambda(service, "Bill", { runtime: Runtime.PYTHON_3_14, handler: "index.handler", code });
  bill.addEventSource(new SpillwayEventSource(orders, "billing"));
  orders.grantSend(bill);
  const checkout = new Role(service, "Checkout", { assumedBy: new AccountRootPrincipal() });
  orders.grantSend(checkout);
  void new CfnOutput(service, "CheckoutRole", { value: checkout.roleArn });
}
