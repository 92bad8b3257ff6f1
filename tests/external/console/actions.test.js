// Each action is performed twice: in the page, and on a copy of the server by the command that the page shows. Both must have
// the same effect, which is read through the API.
import assert from "node:assert/strict";
import { test } from "./support/browser.js";
import { button, confirm, field, region, shows, view } from "./support/page.js";
import { eventually, Server } from "./support/server.js";

const workers = "topics/orders/subscriptions/workers";
/** Text that a shell would interpret unless the command quotes it. */
const awkward = `-n it's "$HOME" \`id\` \\ é`;
/** The pattern of that text as a failure's reason. */
const awkwardPattern = `-n it's "<value1>" \`<value2>\` \\ é`;

/** Creates "orders" with six messages: a and b are in flight, c and d wait for a retry, e and f are ready. One more is delayed. */
async function busy(server) {
  await server.topic("dead");
  const ids = await server.topic("orders", {
    config: { delays: "allowed" },
    workers: { max_deliveries: 5, dead_letter_topic: "dead" },
    messages: [..."abcdef", { body: "later", delay: 600 }],
  });
  await server.claim("orders", 2);
  await server.fail("orders", 2, { delay: 3600, reason: "timeout" });
  return { inFlight: ids[0], waiting: ids[2], delayed: ids[6] };
}

/** Creates "orders", whose messages have all become dead letters: a and b for one reason, and c for another. */
async function failed(server) {
  await server.topic("dead");
  await server.topic("orders", { workers: { max_deliveries: 5, dead_letter_topic: "dead" }, messages: [..."abc"] });
  await server.fail("orders", 2, { dead_letter: true, reason: awkward });
  await server.fail("orders", 1, { dead_letter: true, reason: "timeout" });
  return { letter: (await server.api("GET", "topics/dead/messages")).messages[0].id };
}

const get = (path, pick) => async (server) => pick(await server.api("GET", path));
const deadLetters = get("topics/dead/dead-letters", ({ messages }) => messages.map((message) => message.body).join(""));

async function counts(server) {
  const { ready, in_flight, delayed } = await server.status("orders");
  return `${ready} ready, ${in_flight} in flight, ${delayed} waiting, dead letters: ${await deadLetters(server)}`.trim();
}

/** The action on a pending message or on all of them. `which` is the name of an ID that busy returns, or "all". */
const pending = (verb, which, says, want) => ({
  path: workers,
  press: (ids) => `${verb}${which === "all" ? " all" : ""}${verb === "Retry" ? " now" : ""} ${ids[which] ?? ""}`.trim(),
  within: "Pending messages",
  says,
  submit: verb,
  read: counts,
  want,
});

const redrive = { arrange: failed, path: `${workers}/dead-letters`, submit: "Redrive", read: counts };
const discard = { ...redrive, submit: "Discard" };
async function selectFirstAndLast(page) {
  await page.getByRole("checkbox").first().check();
  await page.getByRole("checkbox").last().check();
}
const paused = (path) => async (server) => {
  await busy(server);
  await server.api("POST", `${path}/pause`);
};
const isPaused = (path) => get(path, (resource) => resource.paused === true);
const lastMessage = get("topics/orders/messages", ({ messages }) => {
  const { key, body, headers } = messages.at(-1);
  return { key, body, headers };
});

// After `arrange`, the test opens `path`, presses a button, fills the dialog's fields, expects it to say something, and submits it.
// Then `read` must return `want`.
const actions = {
  "create a topic": {
    path: "",
    press: "Create topic",
    fill: { Name: "shop.new", "Retention in days": "3" },
    read: get("topics/shop.new", ({ config }) => config.retention.age),
    want: 3 * 86_400,
  },
  "create a subscription": {
    path: "topics/orders",
    press: "Create subscription",
    fill: { Name: "mail", "Visibility timeout in seconds": "90", "Dead-letter topic": "dead", "Maximum deliveries": "7" },
    read: get("topics/orders/subscriptions/mail", ({ config }) => [
      config.visibility_timeout,
      config.dead_letter_topic,
      config.max_deliveries,
    ]),
    want: [90, "dead", 7],
  },
  "change rate limits": {
    arrange: (server) => server.topic("orders", { workers: { rate_limit: { deliveries: 100 } } }),
    path: `${workers}/settings`,
    before: (page) => shows(region(page, "Rate limits"), "100 every 1s, with a burst of 100"),
    press: "Change limits",
    fill: { "Deliveries overall": "", "Deliveries per key": "5", "Period per key (seconds)": "10", "Burst per key": "3" },
    says: "At most 1,000 messages of a key",
    submit: "Save",
    read: get(workers, ({ config }) => [config.rate_limit, config.rate_limit_per_key]),
    want: [undefined, { deliveries: 5, period: 10, burst: 3 }],
  },
  "create an SQS queue": {
    path: "",
    press: "Create queue",
    fill: { Name: "jobs.fifo", "Visibility timeout in seconds": "90" },
    // CreateQueue fails if the queue exists with other attributes.
    async read(server) {
      await server.api("GET", "topics/jobs.fifo/subscriptions/sqs");
      const body = JSON.stringify({ QueueName: "jobs.fifo", Attributes: { FifoQueue: "true", VisibilityTimeout: "90" } });
      const headers = { "X-Amz-Target": "AmazonSQS.CreateQueue", "Content-Type": "application/x-amz-json-1.0" };
      return (await fetch(server.url, { method: "POST", headers, body })).status;
    },
    want: 200,
  },
  "pause a topic": { path: "topics/orders", press: "Pause", read: isPaused("topics/orders"), want: true },
  "resume a topic": {
    arrange: paused("topics/orders"),
    path: "topics/orders",
    press: "Resume",
    read: isPaused("topics/orders"),
    want: false,
  },
  "pause a subscription": { path: workers, press: "Pause", read: isPaused(workers), want: true },
  "resume a subscription": { arrange: paused(workers), path: workers, press: "Resume", read: isPaused(workers), want: false },
  "purge a topic": {
    path: "topics/orders",
    press: "Purge",
    says: "This deletes 7 messages",
    read: get("topics/orders", ({ messages }) => messages.stored + messages.delayed),
    want: 0,
  },
  "purge a subscription": {
    path: workers,
    press: "Purge",
    says: /This skips 6 messages.*in flight keep their claims/,
    read: async (server) => [await counts(server), (await server.bodies("orders")).length],
    want: ["0 ready, 2 in flight, 0 waiting, dead letters:", 6],
  },
  "release one": pending("Release", "inFlight", "releases 1 message", "3 ready, 1 in flight, 2 waiting, dead letters:"),
  "release all": pending("Release", "all", "releases 2 messages", "4 ready, 0 in flight, 2 waiting, dead letters:"),
  "retry one": pending("Retry", "waiting", "retries 1 message", "3 ready, 2 in flight, 1 waiting, dead letters:"),
  "retry all": pending("Retry", "all", "retries 2 messages", "4 ready, 2 in flight, 0 waiting, dead letters:"),
  "skip one": pending("Skip", "waiting", "skips 1 message", "2 ready, 2 in flight, 1 waiting, dead letters:"),
  "skip all": pending("Skip", "all", "skips 4 messages", "2 ready, 0 in flight, 0 waiting, dead letters:"),
  "dead-letter one": pending("Dead-letter", "waiting", "dead-letters 1 message", "2 ready, 2 in flight, 1 waiting, dead letters: c"),
  "dead-letter all that are in flight": {
    ...pending("Dead-letter", "all", "dead-letters 2 messages", "2 ready, 0 in flight, 2 waiting, dead letters: ab"),
    path: `${workers}?state=in_flight`,
  },
  "redrive all": {
    ...redrive,
    press: "Redrive all",
    says: "moves 3 dead letters",
    afterwards: "3 moved",
    want: "3 ready, 0 in flight, 0 waiting, dead letters:",
  },
  "redrive by pattern": {
    ...redrive,
    press: `Redrive ${awkwardPattern}`,
    says: "moves 2 dead letters",
    want: "2 ready, 0 in flight, 0 waiting, dead letters: c",
  },
  "redrive one": {
    ...redrive,
    path: ({ letter }) => `topics/dead/dead-letters?id=${letter}`,
    press: "Redrive message",
    says: "moves 1 dead letter",
    want: "1 ready, 0 in flight, 0 waiting, dead letters: bc",
  },
  "redrive selected": {
    ...redrive,
    before: selectFirstAndLast,
    press: "Redrive selected",
    says: "moves 2 dead letters",
    want: "2 ready, 0 in flight, 0 waiting, dead letters: b",
  },
  "redrive all of a search": {
    ...redrive,
    path: `${workers}/dead-letters?search=TIME`,
    press: "Redrive all matching",
    says: "moves 1 dead letter",
    want: "1 ready, 0 in flight, 0 waiting, dead letters: ab",
  },
  "discard all": {
    ...discard,
    afterwards: "3 discarded",
    press: "Discard all",
    says: "discards 3 dead letters",
    want: "0 ready, 0 in flight, 0 waiting, dead letters:",
  },
  "discard by pattern": {
    ...discard,
    press: `Discard ${awkwardPattern}`,
    says: "discards 2 dead letters",
    want: "0 ready, 0 in flight, 0 waiting, dead letters: c",
  },
  "discard all of a pattern": {
    ...discard,
    path: "topics/dead/dead-letters?pattern=timeout",
    press: "Discard all matching",
    says: "discards 1 dead letter",
    want: "0 ready, 0 in flight, 0 waiting, dead letters: ab",
  },
  "discard selected": {
    ...discard,
    before: selectFirstAndLast,
    press: "Discard selected",
    says: "discards 2 dead letters",
    want: "0 ready, 0 in flight, 0 waiting, dead letters: b",
  },
  "discard one": {
    ...discard,
    path: ({ letter }) => `topics/dead/dead-letters?id=${letter}`,
    press: "Discard message",
    says: "discards 1 dead letter",
    want: "0 ready, 0 in flight, 0 waiting, dead letters: bc",
  },
  "stop a redrive": {
    async arrange(server) {
      await failed(server);
      await server.produce("orders", Array(600).fill("x"));
      await server.fail("orders", 600, { dead_letter: true });
      await server.api("POST", "topics/dead/redrive", { rate: 1 });
    },
    path: "topics/dead/dead-letters",
    before: (page) => page.getByRole("progressbar", { name: "Progress of the redrive" }).waitFor(),
    press: "Stop",
    read: get("topics/dead/redrive", ({ redrives }) => redrives[0].state),
    want: "cancelled",
  },
  "send a message": {
    path: "topics/orders",
    press: "Send message",
    inDialog: (dialog) => button(dialog, "Add header").click(),
    fill: { Body: `${awkward}\n\t9007199254740993\n`, Key: awkward, "Name of header 1": "kind", "Value of header 1": `a=b,${awkward}` },
    submit: "Send",
    read: lastMessage,
    want: { key: awkward, body: `${awkward}\n\t9007199254740993\n`, headers: { kind: `a=b,${awkward}` } },
  },
  "send a delayed message": {
    path: "topics/orders",
    press: "Send message",
    fill: { Body: "soon", "Delay in seconds": "300" },
    submit: "Send",
    read: get("topics/orders/delayed", ({ messages }) => messages.map((message) => message.body).sort()),
    want: ["later", "soon"],
  },
  "send an edited copy of a dead letter": {
    arrange: failed,
    path: ({ letter }) => `topics/dead/dead-letters?id=${letter}`,
    press: "Send a copy",
    fill: { Key: "fixed" },
    submit: "Send",
    read: lastMessage,
    want: { key: "fixed", body: "a", headers: undefined },
  },
  "edit a delayed message": {
    path: ({ delayed }) => `topics/orders/delayed?id=${delayed}`,
    press: "Edit",
    fill: { Body: awkward, "Delay in seconds": "800" },
    submit: "Save",
    read: get("topics/orders/delayed", ({ messages }) =>
      messages.map((m) => [m.body, Date.parse(m.visible_at) - Date.parse(m.created_at)]),
    ),
    want: [[awkward, 800_000]],
  },
  "cancel a delayed message": {
    path: ({ delayed }) => `topics/orders/delayed?id=${delayed}`,
    press: "Cancel message",
    says: "This deletes 1 message",
    read: get("topics/orders/delayed", ({ messages }) => messages.length),
    want: 0,
  },
};

for (const [name, action] of Object.entries(actions)) {
  test(`action: ${name}`, async (t, open) => {
    const { arrange = busy, fill = {}, read, want } = action;
    const server = await Server.start(t);
    const ids = await arrange(server);
    const copy = await server.clone(t);
    const withIDs = (value) => (typeof value === "function" ? value(ids) : value);

    const page = await open(view(server, withIDs(action.path)));
    const dialog = page.getByRole("dialog");
    await action.before?.(page);
    await button(action.within ? region(page, action.within) : page, withIDs(action.press)).click();
    await action.inDialog?.(dialog);
    for (const [label, value] of Object.entries(fill)) await field(dialog, label).fill(value);
    if (action.says) await shows(dialog, action.says);
    const command = await dialog
      .getByRole("code")
      .filter({ hasText: /^spillway / })
      .textContent();
    assert.notDeepEqual(await read(server).catch(() => "missing"), want, "nothing may change before the user confirms");

    await confirm(page, action.submit ?? action.press);
    await eventually(async () => assert.deepEqual(await read(server), want));
    if (action.afterwards) await shows(page, action.afterwards);

    await copy.shell(command);
    await eventually(async () => assert.deepEqual({ command, effect: await read(copy) }, { command, effect: want }));
  });
}

for (const [kind, path] of Object.entries({ topic: "", subscription: "topics/orders", queue: "" })) {
  test(`creating a ${kind} again says that it already exists`, async (t, open) => {
    const server = await Server.start(t);
    await server.topic("orders");
    for (const outcome of [`Created the ${kind} mail.`, `The ${kind} mail already exists and is unchanged.`]) {
      const page = await open(view(server, path));
      await button(page, `Create ${kind}`).click();
      await field(page.getByRole("dialog"), "Name").fill("mail");
      await confirm(page, `Create ${kind}`);
      await shows(page, outcome);
    }
  });
}

test("a failed action stays open and says why", async (t, open) => {
  const server = await Server.start(t);
  await server.topic("orders");
  const page = await open(view(server, "topics/orders"));
  await button(page, "Create subscription").click();
  await field(page, "Name").fill("mail");
  await field(page, "Dead-letter topic").fill("absent");
  await button(page.getByRole("dialog"), "Create subscription").click();
  await shows(page.getByRole("dialog").getByRole("alert"), "absent");
  await server.topic("absent");
  await confirm(page, "Create subscription");
  await server.api("GET", "topics/orders/subscriptions/mail");
});

test("a command can be copied", async (t, open) => {
  const server = await Server.start(t);
  await server.topic("orders");
  const page = await open(view(server, "topics/orders"), { permissions: ["clipboard-read", "clipboard-write"] });
  await button(page, "Pause").click();
  // A timer resets the button so soon that a stalled test would miss "Copied".
  await page.evaluate(() => {
    window.setTimeout = () => 0;
  });
  await button(page.getByRole("dialog"), "Copy command").click();
  await button(page, "Copied").waitFor();
  assert.equal(await page.evaluate(() => navigator.clipboard.readText()), "spillway pause orders");
});
