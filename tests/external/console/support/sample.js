// A server on which every view has something to show.
import { listen } from "./browser.js";
import { eventually, Server } from "./server.js";

/**
 * Starts the server. Every field that a user or a program can write contains `text`. The result's `views` maps the name of each
 * view to its path and to a text that it shows once it has loaded; `content` is set if the view shows what users wrote.
 */
export async function startSample(t, text, options) {
  const server = await Server.start(t, options);
  const message = { key: text, body: text, headers: { note: text } };
  await server.topic("dead");
  await server.topic("orders", {
    config: { delays: "allowed", dedup_window: 60, attributes: { note: text } },
    workers: { ordering: "key", max_deliveries: 5, dead_letter_topic: "dead", filter: { headers: { note: text } } },
  });
  const [, id, , delayed] = await server.produce("orders", [message, { ...message, dedup_id: text }, message, { ...message, delay: 600 }]);
  await server.fail("orders", 1, { dead_letter: true, reason: text });
  await server.fail("orders", 1, { delay: 3600, reason: text });
  const [letter] = (await server.api("GET", "topics/dead/messages")).messages;
  await server.api("POST", "topics/dead/redrive", { filter: { reason: `not ${text}` } });
  await server.api("PUT", "topics/orders/schedules/report", { cron: "0 0 1 1 *", message });
  await server.shell("spillway read orders --group audit --max 1");

  await server.topic("clicks", { messages: [message] });
  const [segment] = (await server.api("GET", "topics/clicks/segments")).segments;
  await server.api("POST", `topics/clicks/segments/${segment.id}/split`, {});
  await server.api("PUT", "topics/clicks/subscriptions/sqs", { start: "latest" });

  const port = await listen(t, (_, response) => response.writeHead(500).end(text));
  await server.topic("mails", { workers: { backoff: [3600] }, messages: [message] });
  const webhook = { url: `http://127.0.0.1:${port}/hook?note=${encodeURIComponent(text)}`, secret: `whsec_${"test".repeat(8)}` };
  await server.api("PUT", "topics/mails/subscriptions/workers/trigger", { webhook });
  await eventually(async () => (await server.status("mails")).problems.find((problem) => problem.code === "trigger_failing").cause);

  await server.shell("spillway job-queue create videos");
  const [, job] = await server.produce("videos", [message, message]);
  await server.fail("videos", 1, { dead_letter: true, reason: text });
  const [{ receipt }] = await server.claim("videos", 1);
  await server.api("POST", "topics/videos/subscriptions/workers/extend", {
    receipts: [receipt],
    visibility_timeout: 3600,
    progress: [{ receipt, value: { percent: 40, text } }],
  });

  const workers = "topics/orders/subscriptions/workers";
  const views = {
    overview: { path: "", shows: "Key blocked" },
    servers: { path: "servers", shows: "Topic ownership is off" },
    topic: { path: "topics/clicks", shows: "Split into 2" },
    "topic settings": { path: "topics/orders/settings", shows: text },
    messages: { path: "topics/orders/messages", shows: "Showing 3 messages", content: true },
    message: { path: `topics/orders/messages?id=${id}`, shows: "Deduplication ID", content: true },
    delayed: { path: `topics/orders/delayed?id=${delayed}`, shows: "Headers", content: true },
    "dead letters": { path: `topics/dead/dead-letters?id=${letter.id}`, shows: "after 1 attempt", content: true },
    triggers: { path: "topics/mails/triggers", shows: "Last success" },
    schedules: { path: "topics/orders/schedules", shows: "0 0 1 1 *", content: true },
    "reader groups": { path: "topics/orders/readers", shows: "audit" },
    subscription: { path: workers, shows: "Key blocked", content: true },
    "failing trigger": { path: "topics/mails/subscriptions/workers", shows: "Trigger failing" },
    "subscription settings": { path: `${workers}/settings`, shows: "Visibility timeout" },
    "job queue": { path: "job-queues/videos", shows: "Workers", content: true },
    job: { path: `job-queues/videos?id=${job}`, shows: "Show body", content: true },
    queue: { path: "queues/clicks", shows: "No problems found" },
    "empty list": { path: "topics/dead/schedules", shows: "No schedules" },
    "missing topic": { path: "topics/missing", shows: "Not found" },
    "unknown address": { path: "nowhere", shows: "Page not found" },
  };
  return { server, views };
}
