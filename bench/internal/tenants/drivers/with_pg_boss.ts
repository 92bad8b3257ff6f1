// Drives pg-boss. A tenant is a group.
import { createRequire } from "node:module";
import { PgBoss } from "pg-boss";
import { handle, isWorker, type Job, serve, settings } from "./driver.js";

const QUEUE = "jobs";
const MIN_POLLING_SECONDS = 0.5;

const boss = new PgBoss({
  connectionString: settings.url,
  max: 16, // like Spillway's pool
  useListenNotify: isWorker,
  schedule: false,
  registerInstance: false,
  openTelemetry: { enabled: false },
});
boss.on("error", console.error);
await boss.start();
if (!isWorker) await boss.createQueue(QUEUE, { notify: true });

await serve({
  version: `pg-boss ${createRequire(import.meta.url)("pg-boss/package.json").version}, Node.js ${process.versions.node}`,
  async store(jobs) {
    await boss.insert(QUEUE, jobs.map((data) => ({ data, group: { id: data.tenant } })));
    // Autovacuum would do this within a minute, and the planner needs it for a large backlog.
    await boss.getDb().executeSql("ANALYZE pgboss.job");
  },
  submit: (job) => boss.send(QUEUE, job, { group: { id: job.tenant } }),
  async unfinished() {
    // The counts of getQueueStats may come from a cache.
    const { rows } = await boss.getDb().executeSql("SELECT count(*)::int AS jobs FROM pgboss.job WHERE name = $1 AND state < 'completed'", [QUEUE]);
    return rows[0].jobs;
  },
  work() {
    const options = {
      localConcurrency: settings.loops,
      batchSize: Math.floor(settings.handlers / settings.loops),
      burstWhenBatchFull: true,
      pollingIntervalSeconds: MIN_POLLING_SECONDS,
      notifyPollingIntervalSeconds: MIN_POLLING_SECONDS,
      ...(settings.limit > 0 && { groupConcurrency: settings.limit }),
    };
    return boss.work<Job>(QUEUE, options, async (batch) => {
      await Promise.all(batch.map(({ data }) => handle(data)));
    });
  },
});
