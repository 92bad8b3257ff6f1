// Uses a job queue at SPILLWAY_ENDPOINT. It has no top-level await, which a CommonJS bundle cannot have.
import { randomBytes, randomUUID } from "node:crypto";
import { readFile, writeFile } from "node:fs/promises";
import process from "node:process";
import { Client, DeadLetter, openFile } from "spillway-mq";

async function handle(message) {
  if (message.size > 100) return openFile(await message.file());
  if (message.text() === "") throw new DeadLetter("no words");
  message.progress({ percent: 40 });
  return { words: message.text().split(" ").length };
}

async function main() {
  const texts = await new Client(undefined, { ca_file: process.env.CA_FILE }).jobQueue(randomUUID(), { max_in_flight_per_key: 2 });
  const worker = texts.worker(handle, { concurrency: 4, download: false, on_failure() {} });
  const running = worker.run();

  const job = await texts.submit("to be or not to be", { key: "customer-7" });
  console.log(`words: ${(await job.result()).json().words}`);
  console.log(`progress: ${(await job.status()).progress?.percent}`);
  console.log(`failure: ${await (await texts.submit("")).result().catch((error) => error.reason)}`);

  const large = randomBytes(17 << 20); // it travels in parts
  await writeFile("large", large);
  for (const body of [large, await openFile("large")]) {
    const result = await (await texts.submit(body)).result();
    await result.save("saved");
    console.log(`large: ${large.equals(await result.bytes())} ${large.equals(await readFile("saved"))}`);
  }

  worker.stop();
  await running;

  // If the runtime sent an aborted request again, its unread response would keep the process alive.
  await (await texts.submit("nobody runs this")).result({ signal: AbortSignal.timeout(500) }).catch(() => {});
}

void main();
