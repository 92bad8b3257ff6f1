// Drives BullMQ on PostgreSQL.
import { createRequire } from "node:module";
import { createPostgresBackend, withBackend } from "bullmq";
import { handle, isWorker, type Job, serve, settings } from "./driver.js";

const { Queue, QueueEvents, Worker } = withBackend(createPostgresBackend);
// A pool above the default of 10 speeds up the worker, but slows the sender.
const connection = { connectionString: settings.url, max: isWorker ? 32 : 10, migrate: !isWorker };

if (isWorker) {
  const worker = new Worker<Job>("jobs", (job) => handle(job.data, job.attemptsMade === 0), { connection, concurrency: settings.concurrency });
  worker.on("error", console.error);
} else {
  const queue = new Queue<Job>("jobs", { connection, defaultJobOptions: { attempts: 5, backoff: { type: "fixed", delay: 1000 } } });
  await queue.waitUntilReady();
  // The short timeout limits how long the reader of events sleeps after it has missed a NOTIFY.
  const events = new QueueEvents("jobs", { connection, blockingTimeout: 20 });
  const unnotified = new Set<string>();
  events.on("completed", ({ jobId }) => unnotified.delete(jobId));
  await events.waitUntilReady();
  let closed: Promise<void> | undefined;
  let usualMs = 100; // a moving average of the waits
  await serve({
    version: `BullMQ ${createRequire(import.meta.url)("bullmq/package.json").version}, Node.js ${process.versions.node}`,
    async send(job) {
      await (closed ??= events.close()); // the round trips are over, and events would only slow the other workloads
      await queue.add("job", job, { removeOnComplete: true });
    },
    async roundTrip(job) {
      // The job is kept, because a wait fails if its job was removed before it began.
      const added = await queue.add("job", job);
      const begin = performance.now();
      unnotified.add(added.id!);
      // Each wait first checks the stored job, so one that follows a timeout finds a result whose event was lost.
      for (let timedOut = false; ; timedOut = true) {
        try {
          const result = await added.waitUntilFinished(events, 2 * usualMs);
          if (timedOut && unnotified.has(added.id!)) return { result, isLost: () => unnotified.has(added.id!) };
          usualMs += (performance.now() - begin - usualMs) / 10;
          return { result };
        } catch (error) {
          if (!String(error).includes("no finish notification arrived")) throw error;
        }
      }
    },
    unfinished: () => queue.getJobCountByTypes("waiting", "active", "delayed", "failed"),
  });
}
