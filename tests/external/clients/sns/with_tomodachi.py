"""A tomodachi service on a Spillway server at AWS_ENDPOINT_URL. It publishes to itself and prints what it handles.

COLOR selects its filter policy, and its topics have no KMS key. If an existing subscription or topic differs,
tomodachi recognizes the conflict by the text of the error, and updates it.
"""

import os

import tomodachi
from tomodachi import Options
from tomodachi.envelope import JsonBase

ENDPOINT = os.environ["AWS_ENDPOINT_URL"]


class Service(tomodachi.Service):
    name = "paint-shop"
    message_envelope = JsonBase
    options = Options(
        aws_endpoint_urls=Options.AWSEndpointURLs(sns=ENDPOINT, sqs=ENDPOINT),
        aws_sns_sqs=Options.AWSSNSSQS(region_name="us-east-1", sns_kms_master_key_id=""),
    )

    @tomodachi.aws_sns_sqs("paint", queue_name="paint", filter_policy={"color": [os.environ["COLOR"]]})
    async def paint(self, data: str) -> None:
        print(f"painted {data}\n", end="")

    @tomodachi.aws_sns_sqs("steps", queue_name="steps.fifo", fifo=True)
    async def step(self, data: str) -> None:
        print(f"step {data}\n", end="")

    async def _started_service(self) -> None:
        for color in ["green", "red", "blue"]:
            await tomodachi.aws_sns_sqs_publish(self, color, topic="paint", message_attributes={"color": color})
        for step in ["sand", "prime", "coat"]:
            await tomodachi.aws_sns_sqs_publish(self, step, topic="steps", group_id="door")
