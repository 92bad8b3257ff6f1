from aws_cdk import App, Stack, aws_lambda
from spillway_cdk import Deployment, SpillwayEventSource, Topic

app = App()
stack = Stack(app, "Service")
orders = Topic(stack, "Orders", deployment=Deployment.from_stack(stack, "Spillway", "Queue"), name="orders")
bill = aws_lambda.Function(
    stack,
    "Bill",
    runtime=aws_lambda.Runtime.PYTHON_3_14,
    handler="index.handler",
    code=aws_lambda.Code.from_inline("def handler(event, context): pass"),
)
bill.add_event_source(SpillwayEventSource(orders, "billing"))
orders.grant_send(bill)
app.synth()
