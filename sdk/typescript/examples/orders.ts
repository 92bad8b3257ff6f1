import { Client, Consumer, Producer, read } from "spillway-mq";

const client = new Client(process.env.SPILLWAY_ENDPOINT, { token: process.env.SPILLWAY_TOKEN });
await client.createTopic("orders");
await client.createSubscription("orders", "billing", { ordering: "key" });

const producer = new Producer(client, "orders");
for (const step of ["placed", "paid", "shipped"]) producer.send(step, { key: "order-17" });
await producer.flush();

const log: string[] = [];
for await (const message of read(client, "orders")) log.push(message.body.toString());
console.log("log:", ...log);

const consumer = new Consumer(client, "orders", "billing", {
  concurrency: 8,
  handler: (message) => console.log(`${message.keyText} ${message.body}`),
});
process.once("SIGTERM", () => consumer.stop());
await consumer.run();
