import { Client, Consumer, Producer } from "spillway-mq";

const client = new Client(process.env.SPILLWAY_ENDPOINT);
await new Producer(client, "orders").send("hello");

const consumer = new Consumer(client, "orders", "billing", {
  handler: (message) => {
    console.log(`received ${message.body}`);
    consumer.stop();
  },
});
await consumer.run();
