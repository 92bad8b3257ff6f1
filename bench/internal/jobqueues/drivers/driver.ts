// What the TypeScript drivers share: the jobs, the handler, and the protocol that ../driver.go describes.
import { deepStrictEqual } from "node:assert";
import { randomBytes } from "node:crypto";
import { openSync, writeSync } from "node:fs";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";

export type Job = { id: number; awaited: boolean; padding: string };
type Result = { id: number; tail: string };
type Settings = { url: string; journal: string; padding: number; concurrency: number; work: number; fail_every: number };
type Load = { callers: number; seconds: number; awaited: boolean };
type Call = { begin: number; end: number; isLost?: () => boolean };

export interface Sender {
  version: string;
  /** Returns once the job is stored. */
  send(job: Job): Promise<unknown>;
  /** Returns the job's result. If no notification has brought it, `isLost` says later whether one has come after all. */
  roundTrip(job: Job): Promise<{ result: unknown; isLost?: () => boolean }>;
  unfinished(): Promise<number>;
}

export const settings: Settings = JSON.parse(process.env.WORKER_SETTINGS!);
export const isWorker = process.argv[2] === "work";

const LATE_NOTIFICATIONS_MS = 300;

const journal = openSync(settings.journal, "a");
const now = (): number => performance.now() / 1000;
const nextId = { sent: 0, awaited: 0 };

const resultOf = ({ id, padding }: Job): Result => ({ id, tail: padding.slice(-16) });

export async function handle(job: Job, isFirstAttempt: boolean): Promise<Result | undefined> {
  await sleep(1000 * settings.work);
  if (job.awaited) return resultOf(job);
  if (isFirstAttempt && job.id % settings.fail_every === 0) throw new Error("a planned failure");
  writeSync(journal, `${JSON.stringify({ id: job.id, end: now() })}\n`);
  return undefined;
}

function newJob(awaited: boolean): Job {
  return { id: nextId[awaited ? "awaited" : "sent"]++, awaited, padding: randomBytes((settings.padding * 3) / 4).toString("base64") };
}

async function apply(sender: Sender, { callers, seconds, awaited }: Load): Promise<Call[]> {
  const calls: Call[] = [];
  const start = now();
  const repeat = async (): Promise<void> => {
    do {
      const job = newJob(awaited);
      const begin = now();
      let isLost;
      if (awaited) {
        const trip = await sender.roundTrip(job);
        deepStrictEqual(trip.result, resultOf(job));
        isLost = trip.isLost;
      } else {
        await sender.send(job);
      }
      calls.push({ begin: begin - start, end: now() - start, isLost });
    } while (now() < start + seconds);
  };
  await Promise.all(Array.from({ length: callers }, repeat));
  return calls;
}

export async function serve(sender: Sender): Promise<void> {
  for await (const line of createInterface(process.stdin)) {
    const made = await apply(sender, JSON.parse(line));
    if (made.some(({ isLost }) => isLost?.())) await sleep(LATE_NOTIFICATIONS_MS);
    const calls = made.map(({ begin, end, isLost }) => ({ begin, end, lost: isLost?.() }));
    console.log(JSON.stringify({ calls, unfinished: await sender.unfinished(), version: sender.version }));
  }
}
