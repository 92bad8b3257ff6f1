import os

from spillway import Client, Consumer, Message, Producer

client = Client(os.environ["SPILLWAY_ENDPOINT"])
with Producer(client, "orders") as producer:
    producer.send("hello")


def handle(message: Message) -> None:
    print("received", message.body.decode())
    consumer.stop()


consumer = Consumer(client, "orders", "billing", handle)
consumer.run()
