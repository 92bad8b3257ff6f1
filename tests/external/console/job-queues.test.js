// The page of a job queue or backfill. These tests also run on two servers with a bucket, so each has its own names.
import assert from "node:assert/strict";
import { writeFile } from "node:fs/promises";
import { join } from "node:path";
import { screenshot, test } from "./support/browser.js";
import { button, confirm, download, field, heading, link, region, rows, shows, showsFact, view, visit } from "./support/page.js";
import { eventually, Server } from "./support/server.js";

async function start(t, open, queue) {
  const server = await Server.startOrJoinCluster(t);
  const page = await open(view(server).replace("#/", `#secret=${server.token}`), { mayRequest: server.bucketUrl });
  await heading(page, "Overview").waitFor();
  return { server, page, status: () => server.api("GET", `topics/${queue}/job-queue`) };
}

const header = (page) => page.locator(".page-header");
const offers = async (page, name) => (await page.getByRole("button", { name }).count()) > 0;

/** A job of 20 seconds, unless it is the endless one. Its checkpoint is a number that JavaScript would round. */
const transcode = `read -r file
spillway job progress '{"percent":40,"frame":9007199254740993}'
while [ "$file" = endless ] && [ -e transcode.sh ]; do sleep 1; done
sleep 20
echo "$file is transcoded"`;

test(
  "job queue: jobs of 20 seconds are followed, found and cancelled through spillway console",
  async (t, open) => {
    const server = await Server.startOrJoinCluster(t);
    await server.shell("spillway job-queue create videos");
    const jobs = Array.from({ length: 300 }, (_, i) => ({
      key: `0b8f3c1e-7d2a-4e55-9c61-3f4a5b6c7d${10 + (i % 7)}`,
      body: `video-${i}.mp4`,
    }));
    const [endless] = await server.produce("videos", [{ ...jobs[0], body: "endless" }]);
    const ids = await server.produce("videos", jobs);
    await writeFile(join(server.folder, "transcode.sh"), transcode);
    const pod = "video-transcoder-7d9f6c5b8d-x2kqp.production:1";
    server.background(t, "job-queue", "work", "videos", "--workers", "4", "--name", pod, "--exec", "sh transcode.sh");

    const page = await open((await server.console(t)).url, { mayRequest: server.bucketUrl });
    await link(page, "videos").click();
    const running = rows(page, "Running jobs");
    await shows(running.nth(3), '{"percent":40,"frame":9007199254740993}');
    for (const text of ["0b8f3c1e", pod, /^\d+s$/]) await shows(running.first(), text);
    await showsFact(page, "Running", "4");
    await screenshot(page, "job queue running");

    const finishing = (await running.getByRole("link").allTextContents()).find((id) => id !== endless);
    await button(page, `Cancel ${endless}`).click();
    await confirm(page, "Cancel job");
    await showsFact(page, "Cancelled", "1");

    const job = region(page, "Job");
    await field(page, "Find a job by its ID").fill(ids.at(-1));
    await button(page, "Open").click();
    await shows(job, "Queued");
    await button(job, "Cancel job").click();
    const command = await page.getByRole("dialog").getByRole("code").textContent();
    await page.keyboard.press("Escape");
    await server.shell(command);
    await shows(job, "Cancelled");
    assert(!(await offers(job, "Cancel job")));

    // The open panel follows its job to the end.
    await visit(page, `job-queues/videos?id=${finishing}`, finishing);
    await shows(region(page, "Result"), "is transcoded");
    await screenshot(page, "job queue result");
    assert.equal(String(await download(page, job)), `video-${ids.indexOf(finishing)}.mp4 is transcoded\n`);

    await showsFact(page, "Time left", "\\d+m.*");
    await eventually(async () => {
      const { time_left } = JSON.parse(await server.shell("spillway job-queue show videos --output json"));
      const shown = await page.locator(".stat").filter({ hasText: "Time left" }).locator(".stat-value").textContent();
      assert.equal(shown, `${Math.round(time_left / 60)}m`);
    });
    await screenshot(page, "job queue time left");

    await link(page, "Show results").click();
    await rows(page, "Messages").last().getByRole("link").click();
    await link(page, "Show job").click();
    await shows(job, "Succeeded");

    await visit(page, "?search=videos", /about \d+m left/);
    assert.equal(await rows(page, "Topics and queues").count(), 1);
    await screenshot(page, "job queue overview");
  },
  { slow: true },
);

test("job queue: a failed job is found under its failures, and retried", async (t, open) => {
  const { server, page, status } = await start(t, open, "reports");
  await server.shell("spillway job-queue create reports --backoff 1h");
  const [failed] = await server.produce("reports", ["january"]);
  await server.fail("reports", 1, { dead_letter: true, reason: "no such month" });
  const [waiting] = await server.produce("reports", ["february"]);
  await server.fail("reports", 1, { reason: "the database is down" });

  // The address of its subscription leads to the queue.
  await visit(page, "topics/reports/subscriptions/workers?state=waiting", "Job queue");
  await shows(rows(page, "Jobs waiting for a retry").filter({ hasText: waiting }), "the database is down");
  await screenshot(page, "job queue failures");
  await link(page, "Show failures").click();
  await rows(page, "Messages").getByRole("link").click();
  await link(page, "Show job").click();
  const job = region(page, "Job");
  for (const text of [failed, "Failed", "no such month"]) await shows(job, text);
  await button(job, "Retry job").click();
  await shows(page.getByRole("dialog"), `spillway job retry reports ${failed}`);
  await confirm(page, "Retry job");
  await shows(job, "Queued");
  await showsFact(page, "Failed", "0");
  assert.equal((await status()).waiting, 2);

  await visit(page, `job-queues/reports?id=${"0".repeat(16)}-0`, "No such job");
  await visit(page, "topics/reports.results", "View its job queue");
});

test("job queue: a delayed job keeps its ID in the lists, and leads to its dead letter", async (t, open) => {
  const { server, page, status } = await start(t, open, "mails");
  await server.shell("spillway job-queue create mails");
  const [id] = await server.produce("mails", [{ body: "welcome", delay: 0.001 }]);
  await eventually(async () => assert((await server.api("GET", `topics/mails/jobs/${id}`)).message_id));
  const [{ receipt }] = await server.claim("mails", 1);
  await visit(page, "job-queues/mails", "Running jobs");
  await link(rows(page, "Running jobs"), id).click();
  const job = region(page, "Job");
  for (const label of ["Submitted", "Started"]) await showsFact(job, label, ".*\\d.*");

  const release = { receipts: [receipt], dead_letter: true, reason: "no address", stack_trace: "at send (mail.js:7)" };
  await server.api("POST", "topics/mails/subscriptions/workers/release", release);
  await showsFact(job, "Ended", ".*\\d.*");
  await link(job, "Show dead letter").click();
  await shows(region(page, "Stack trace"), "at send (mail.js:7)");
  await shows(region(page, "Message"), "welcome");
  await link(rows(page, "Messages"), id).waitFor();
  await page.locator(`a[href$="?id=${id}"]`).filter({ hasText: "Show job" }).click();
  await shows(job, id);
  assert.equal((await status()).dead_lettered, 1);
});

test("job queue: a job without a result has succeeded, and a purged one is removed", async (t, open) => {
  const { server, page } = await start(t, open, "sweeps");
  await server.shell("spillway job-queue create sweeps");
  const [succeeded, purged] = await server.produce("sweeps", ["first", "second"]);
  const [{ receipt }] = await server.claim("sweeps", 1);
  await server.api("POST", "topics/sweeps/subscriptions/workers/ack", { receipts: [receipt] });
  await server.api("POST", "topics/sweeps/subscriptions/workers/purge");

  const job = region(page, "Job");
  await visit(page, `job-queues/sweeps?id=${succeeded}`, "The job has no result.");
  await shows(job, "Succeeded");
  await visit(page, `job-queues/sweeps?id=${purged}`, purged);
  await showsFact(job, "Reason", "Purged");
  await shows(job, "Removed");
  assert(!(await offers(job, /^(Cancel|Retry) job/)));
});

test("backfill: one that is not fully sent does not look complete", async (t, open) => {
  const { server, page, status } = await start(t, open, "scans");
  await server.api("PUT", "topics/scans/job-queue", { backfill: { jobs: 1_500_000, checksum: "0".repeat(64) } });
  const { not_sent } = await status();
  assert.equal(not_sent, 1_500_000);
  await visit(page, "?search=scans", "1,500,000 not sent");
  await shows(rows(page, "Topics and queues"), "Sending");
  assert.equal(await page.getByText("Healthy").count(), 0);
  await link(page, "scans").click();
  await shows(header(page), "Sending");
  await shows(region(page, "Progress"), "0 of 1,500,000 jobs done. The jobs are not all sent.");
  assert(!(await offers(page, "Send message")));
  await screenshot(page, "backfill sending");
});

test("backfill: a cancelled one does not look like a success", async (t, open) => {
  const { server, page } = await start(t, open, "thumbs");
  await server.shell("seq 200 | spillway backfill run thumbs - --no-wait");
  await server.fail("thumbs", 1, { dead_letter: true, reason: "too small" });
  await visit(page, "job-queues/thumbs/dead-letters", "When thumbs has ended");
  await rows(page, "Messages").getByRole("link").click();
  await button(page, "Discard message").waitFor();
  assert(!(await offers(page, /^Redrive|Send a copy/)));

  await server.shell("spillway backfill cancel thumbs --yes");
  await shows(header(page), "Cancelled");
  await link(page, "Status").click();
  await shows(region(page, "Progress"), "1 of 200 jobs done. The backfill was cancelled.");
  await showsFact(page, "Cancelled", "199");
  await screenshot(page, "backfill cancelled");
  await visit(page, "?search=thumbs", "Cancelled");
});

test("backfill: after the offered retry, only the failures that remain are listed", async (t, open) => {
  const { server, page } = await start(t, open, "pages");
  const run = "printf '%s\\n' good late bad | spillway backfill run pages - --exec 'grep good' --result --max-deliveries 1";
  await assert.rejects(server.shell(run), { code: 6 });
  await visit(page, "job-queues/pages", "Finished with failures");
  await link(page, "Show failures").click();
  const retry = async (name, handler) => {
    const command = await page.getByRole("code").getByText(`spillway backfill retry ${name} `).textContent();
    await server.shell(command.replace("COMMAND", handler));
  };
  await assert.rejects(retry("pages", "'grep late'"), { code: 6 });
  await shows(page, "These are the failures of the retry pages.retry.");
  await eventually(async () => assert.deepEqual(await rows(page, "Messages").locator("td:last-child").allTextContents(), ["bad"]));
  await screenshot(page, "backfill retried failures");

  await retry("pages.retry", "cat");
  await shows(page, "No failure remains");
  await link(page, "Results").click();
  await shows(page, "Showing 3 messages");
  await link(page, "Status").click();
  await shows(header(page), "Retried");
  await shows(region(page, "Progress"), "Retried as pages.retry: 1 of 2 jobs succeeded.");
  await screenshot(page, "backfill retried");
  await link(page, "pages.retry").click();
  await shows(page, "This backfill retries the failures of pages.");
  await visit(page, "?search=pages", "Retried");
  await screenshot(page, "backfill overview");
});
