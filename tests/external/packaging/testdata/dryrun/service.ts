import { App, Stack, aws_lambda as lambda } from "aws-cdk-lib";
import { Deployment, SpillwayEventSource, Topic } from "spillway-cdk";

const stack = new Stack(new App(), "Service");
const orders = new Topic(stack, "Orders", { deployment: Deployment.fromStack(stack, "Spillway", "Queue"), name: "orders" });
const bill = new lambda.Function(stack, "Bill", {
  runtime: lambda.Runtime.PYTHON_3_14,
  handler: "index.handler",
  code: lambda.Code.fromInline("def handler(event, context): pass"),
});
bill.addEventSource(new SpillwayEventSource(orders, "billing"));
orders.grantSend(bill);
