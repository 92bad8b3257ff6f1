import os

from spillway import Client, Consumer, Message, Producer, read

client = Client(os.environ["SPILLWAY_ENDPOINT"], token=os.environ.get("SPILLWAY_TOKEN"))
client.create_topic("orders")
client.create_subscription("orders", "billing", ordering="key")

with Producer(client, "orders") as producer:
    for step in ["placed", "paid", "shipped"]:
        producer.send(step, key="order-17")

print("log:", *(message.body.decode() for message in read(client, "orders")))


def bill(message: Message) -> None:
    print(message.key_text, message.text(), flush=True)


consumer = Consumer(client, "orders", "billing", bill, concurrency=8)
consumer.stop_on_signals()
consumer.run()
