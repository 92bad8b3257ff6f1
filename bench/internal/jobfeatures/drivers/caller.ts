// Performs the requests that ../caller.go describes with the TypeScript SDK.
import { createWriteStream } from "node:fs";
import { readFile, stat } from "node:fs/promises";
import { get, type IncomingMessage } from "node:http";
import { createInterface } from "node:readline";
import { pipeline } from "node:stream/promises";
import zlib from "node:zlib";
import { Client, type JobQueue, openFile } from "spillway-mq";

type Op = "submit" | "status" | "cancel" | "result" | "work" | "wait";
type Request = { op: Op; url: string; queue: string; ids: string[]; count: number; file: string; transfer: boolean; bare: boolean; reports: number; progress: string };

const { crc32c } = zlib as unknown as { crc32c(bytes: Uint8Array, previous: number): number }; // Node's types lack it
const clients = new Map<string, Client>();

async function inTurn<T>(items: T[], call: (item: T) => Promise<unknown>): Promise<unknown[]> {
  const values = [];
  for await (const item of items) values.push(await call(item));
  return values;
}

async function saveBare(url: string, file: string): Promise<void> {
  const response = await new Promise<IncomingMessage>((resolve, reject) => get(url, resolve).on("error", reject));
  let crc = 0;
  response.on("data", (chunk: Buffer) => (crc = crc32c(chunk, crc)));
  await pipeline(response, createWriteStream(file, { highWaterMark: 1 << 20 }));
}

async function perform(queue: JobQueue, { op, ids, count, file, transfer, bare, reports, progress }: Request): Promise<unknown[]> {
  const readBody = () => (transfer ? openFile(file) : readFile(file));
  const resultSize = async (id: string): Promise<number> => {
    const result = (await queue.job(id).result())!;
    if (!transfer) return (await result.bytes()).length;
    await (bare ? saveBare(await result.url(), file) : result.save(file));
    return (await stat(file)).size;
  };
  switch (op) {
    case "submit":
      return inTurn(Array(count).fill(await readBody()), async (body) => (await queue.submit(body)).id);
    case "status":
      return inTurn(ids, async (id) => (await queue.job(id).status()).state);
    case "cancel":
      return inTurn(ids, async (id) => (await queue.job(id).cancel()).state);
    case "result":
      return inTurn(ids, resultSize);
    case "wait":
      return Promise.all(ids.map(resultSize));
    case "work": {
      const result = await readBody();
      let handled = 0;
      const worker = queue.worker({
        concurrency: 1,
        handler(message): unknown {
          for (let i = 0; i < reports; i++) message.progress(progress);
          if (++handled === count) worker.stop();
          return result;
        },
      });
      await worker.run();
      return [];
    }
  }
}

for await (const line of createInterface(process.stdin)) {
  const request: Request = JSON.parse(line);
  const before = process.cpuUsage();
  if (!clients.has(request.url)) clients.set(request.url, new Client(request.url));
  const values = await perform(await clients.get(request.url)!.jobQueue(request.queue), request);
  const { user, system } = process.cpuUsage(before);
  console.log(JSON.stringify({ values: values.map(String), cpu: (user + system) / 1e6 }));
}
