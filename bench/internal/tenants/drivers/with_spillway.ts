// Drives a job queue of Spillway through the TypeScript SDK.
import { Client, type JobQueueSettings } from "spillway-mq";
import { handle, type Job, serve, settings } from "./driver.js";

function rule(): JobQueueSettings {
  if (settings.ordered) return { ordering: "key" };
  return settings.limit > 0 ? { max_in_flight_per_key: settings.limit } : {};
}

const queue = await new Client(settings.url).jobQueue<Job>("jobs", rule());
const submit = (job: Job): Promise<unknown> => queue.submitJson(job, { key: job.tenant });

await serve({
  version: `Node.js ${process.versions.node}`,
  store: (jobs) => Promise.all(jobs.map(submit)),
  submit,
  async unfinished() {
    const { waiting, running } = await queue.status();
    return waiting + running;
  },
  async work() {
    // A failure ends the process as an unhandled rejection.
    void queue.worker((message) => handle(message.json()), { concurrency: settings.handlers }).run();
  },
});
