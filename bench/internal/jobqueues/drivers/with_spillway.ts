// Drives a job queue of Spillway through the TypeScript SDK.
import { Client } from "spillway-mq";
import { handle, isWorker, type Job, serve, settings } from "./driver.js";

const queue = await new Client(settings.url).jobQueue<Job>("jobs");

if (isWorker) {
  await queue.worker((message) => handle(message.json(), message.attempt === 1), { concurrency: settings.concurrency }).run();
} else {
  await serve({
    version: `Node.js ${process.versions.node}`,
    send: (job) => queue.submitJson(job),
    async roundTrip(job) {
      const submitted = await queue.submitJson(job);
      return { result: (await submitted.result())?.json() };
    },
    async unfinished() {
      const { waiting, running } = await queue.status();
      return waiting + running;
    },
  });
}
