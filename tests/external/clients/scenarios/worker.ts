// The scenarios' worker for the TypeScript SDK. See README.md.
import { createHash } from "node:crypto";
import { once } from "node:events";
import { createReadStream, openAsBlob, readFileSync } from "node:fs";
import { basename } from "node:path";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { Client, Consumer, DeadLetter, type Message, openFile, Postpone, Producer, Result, Retry, SpillwayError } from "spillway-mq";

interface Settings {
  concurrency?: number;
  max_messages?: number;
  wait?: number;
  timeout?: number;
  drain_timeout?: number;
  retry_for?: number;
  token_file?: string;
  throwing_hooks?: boolean;
  health?: boolean;
  stall_timeout?: number;
  content_type?: string;
  read_delay?: number;
  read_pause?: number;
}

const MIB = 1 << 20;

const [command, endpoint = "", ...operands] = process.argv.slice(2);
const [handlerUrl = "", file = ""] = operands;
const settings: Settings = JSON.parse(process.env.WORKER_SETTINGS ?? "{}");
const { retry_for, token_file, throwing_hooks, health, stall_timeout, content_type, read_delay = 0, read_pause = 0, ...consumerOptions } = settings;
const client = new Client(endpoint, {
  retry_for,
  stall_timeout,
  sign: token_file ? () => sign(token_file) : undefined,
  on_warning: throwing_hooks ? throwingHook : undefined,
});

function sign(tokenFile: string) {
  try {
    return { authorization: `Bearer ${readFileSync(tokenFile, "utf8")}` };
  } catch (error) {
    console.error("token refresh failed");
    throw error;
  }
}

class HookError extends Error {
  override name = "HookError";
}

function throwingHook(): never {
  throw new HookError();
}

async function produce() {
  const producer = new Producer(client, "jobs");
  for await (const line of createInterface({ input: process.stdin })) {
    const [key, body = ""] = line.split(" ");
    if (line === "flush") void flush(producer);
    else void producer.send(body, { key });
  }
  await producer.flush();
}

async function flush(producer: Producer) {
  console.error("flush started");
  try {
    await producer.flush();
    console.error("flush succeeded");
  } catch {
    console.error("flush failed");
  }
}

async function consume(handler: (message: Message, consumer: Consumer) => unknown, options: { download?: boolean } = {}) {
  // One hook throws, and the other returns a rejected promise.
  const hooks = throwing_hooks ? { warn: throwingHook, on_failure: async () => throwingHook() } : {};
  const consumer: Consumer = new Consumer(client, "jobs", "worker", {
    handler: (message) => handler(message, consumer),
    ...consumerOptions,
    ...hooks,
    ...options,
  });
  process.once("SIGTERM", () => {
    consumer.stop();
    console.error("stopping");
  });
  const stopReporting = health ? reportHealth(consumer) : undefined;
  await consumer.run().finally(stopReporting);
  console.error("run returned");
}

/** Prints the consumer's health now, periodically, and once more when the returned function is called. */
function reportHealth(consumer: Consumer) {
  const print = () => {
    const { error, ...fields } = consumer.health();
    console.error("health", JSON.stringify({ ...fields, hasError: Boolean(error) }));
  };
  print();
  const timer = setInterval(print, 50);
  return () => {
    clearInterval(timer);
    print();
  };
}

async function report(message: Message, body: string) {
  message.signal.addEventListener("abort", () => console.error(`cancelled ${message.id}`));
  const query = new URLSearchParams({ id: message.id, key: message.key.toString(), attempt: `${message.attempt}` });
  const response = await fetch(`${handlerUrl}?${query}`, { method: "POST", body });
  if (response.headers.has("dead-letter")) throw new DeadLetter(response.headers.get("dead-letter")!);
  if (response.headers.has("postpone")) throw new Postpone(Number(response.headers.get("postpone")));
  if (response.headers.has("retry-after")) throw new Retry(Number(response.headers.get("retry-after")));
  if (!response.ok) throw new RangeError(`status ${response.status}`);
}

function block(message: Message) {
  console.error(`handling ${message.key.toString()}`);
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 1000 * Number(message.body.toString()));
}

async function awaitCancellation(message: Message) {
  console.error(`handling ${message.key.toString()}`);
  await once(message.signal, "abort");
  message.signal.throwIfAborted();
}

async function reportDigest(message: Message) {
  const digest = createHash("sha256");
  for await (const chunk of message.stream()) digest.update(chunk);
  await report(message, digest.digest("hex"));
}

async function echo(message: Message) {
  const body = readFileSync(await message.file());
  await report(message, createHash("sha256").update(body).digest("hex"));
  return new Result(body);
}

/** Sends files, and prints the progress of all of them together. */
async function upload(paths: string[]) {
  const producer = new Producer(client, "jobs");
  const bodies = await Promise.all(paths.map((path) => openFile(path)));
  const total = bodies.reduce((sum, { size }) => sum + size, 0);
  let done = 0;
  let printed = 0;
  const results = bodies.map((body, i) => {
    let previous = 0;
    const on_progress = (bytes: number) => {
      done += bytes - previous;
      previous = bytes;
      if (done - printed < MIB && done < total) return;
      printed = done;
      console.error(`progress ${done} ${total}`);
    };
    return producer.send(body, { key: basename(paths[i]), content_type, on_progress });
  });
  for (const _ of await Promise.all(results)) console.error("sent");
}

async function download(mode: string, message: Message, consumer: Consumer) {
  if (message.content_type) console.error(`type ${message.content_type}`);
  await sleep(1000 * read_delay);
  try {
    if (mode === "url") {
      console.error(`url ${await message.url()}`);
    } else if (mode === "file") {
      const path = await message.file();
      console.error("downloaded");
      await printDigest(createReadStream(path));
    } else {
      await printDigest(message.stream());
    }
  } catch (error) {
    if (error instanceof SpillwayError) console.error(`failed ${error.code}: ${error.message}`);
    throw error;
  }
  consumer.stop();
}

async function printDigest(chunks: AsyncIterable<Uint8Array>) {
  const digest = createHash("sha256");
  let length = 0;
  for await (const chunk of chunks) {
    digest.update(chunk);
    if (length < MIB && length + chunk.length >= MIB) {
      console.error("reading");
      await sleep(1000 * read_pause);
    }
    length += chunk.length;
  }
  console.error(`sha256 ${digest.digest("hex")}`);
}

try {
  if (command === "produce") {
    await produce();
  } else if (command === "consume") {
    await consume((message) => report(message, message.body.toString()));
  } else if (command === "echo") {
    await consume(echo, { download: false });
  } else if (command === "block") {
    await consume(block);
  } else if (command === "await-cancellation") {
    await consume(awaitCancellation);
  } else if (command === "open") {
    await client.jobQueue("videos", { max_in_flight_per_key: Number(operands[0]), ordering: operands[1] === "key" ? "key" : "none" });
  } else if (command === "upload") {
    await upload(operands);
  } else if (command === "download") {
    await consume((message, consumer) => download(operands[0], message, consumer), { download: false });
  } else {
    await new Producer(client, "jobs").send(await openAsBlob(file), { key: "large" });
    await consume(reportDigest, { download: false });
  }
} catch (error) {
  if (!(error instanceof SpillwayError)) throw error;
  console.error(`error ${error.code}: ${error.message}`);
  process.exitCode = 1;
}
