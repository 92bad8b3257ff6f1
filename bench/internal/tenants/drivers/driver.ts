// What the TypeScript drivers share: the jobs, the handler, and the protocol that ../protocol.go describes.
import { randomBytes } from "node:crypto";
import { createInterface } from "node:readline";
import { setImmediate, setTimeout as sleep } from "node:timers/promises";

export type Job = { id: number; tenant: string; padding: string };
type Scheduled = { id: number; tenant: number; due: number };
type Request = { ask: string; jobs: Scheduled[]; begin: number };
type Execution = { id: number; start: number; end?: number };
type Settings = { url: string; padding: number; work: number; handlers: number; limit: number; ordered: boolean; flood: number; loops: number };

export interface System {
  version: string;
  /** Returns once the jobs are stored. */
  store(jobs: Job[]): Promise<unknown>;
  /** Returns once the job is stored. */
  submit(job: Job): Promise<unknown>;
  unfinished(): Promise<number>;
  /** Starts to call `handle`. */
  work(): Promise<unknown>;
}

export const settings: Settings = JSON.parse(process.env.WORKER_SETTINGS!);
export const isWorker = process.argv[2] === "work";

const journal: Execution[] = [];
let ended = 0;
let isFrozen = false;

// Unlike performance.now, this clock is the same in every process.
const now = (): number => Number(process.hrtime.bigint()) / 1e9;

export async function handle({ id }: Job): Promise<void> {
  const execution: Execution = { id, start: now() };
  journal.push(execution);
  await sleep(1000 * settings.work);
  if (isFrozen) await Promise.withResolvers().promise;
  execution.end = now();
  if (id >= settings.flood) ended++;
}

function toJob({ id, tenant }: Scheduled): Job {
  return { id, tenant: `tenant-${tenant}`, padding: randomBytes((settings.padding * 3) / 4).toString("base64") };
}

async function submitWhenDue(system: System, { jobs, begin }: Request): Promise<number[]> {
  const times: number[] = [];
  const submits: Promise<unknown>[] = [];
  for (const scheduled of jobs) {
    const job = toJob(scheduled);
    const early = begin + scheduled.due - now();
    // A late sender must also yield, or none of its requests would leave until it has caught up.
    await (early > 0 ? sleep(1000 * early) : setImmediate());
    times.push(now());
    submits.push(system.submit(job));
  }
  await Promise.all(submits);
  return times;
}

function freeze(): object[] {
  isFrozen = true;
  const time = now();
  return journal.map(({ id, start, end }) => ({ id, start, end: end ?? time, running: end === undefined }));
}

async function answer(system: System, request: Request): Promise<object> {
  switch (request.ask) {
    case "version":
      return { version: system.version };
    case "store":
      await system.store(request.jobs.map(toJob));
      return {};
    case "submit":
      return { submitted: await submitWhenDue(system, request) };
    case "unfinished":
      return { unfinished: await system.unfinished() };
    case "work":
      await system.work();
      return {};
    case "progress":
      return { first: journal[0]?.start, ended };
    case "freeze":
      return { journal: freeze() };
    default:
      throw new Error(`there is no request ${request.ask}`);
  }
}

export async function serve(system: System): Promise<void> {
  for await (const line of createInterface(process.stdin)) console.log(JSON.stringify(await answer(system, JSON.parse(line))));
  // The benchmark has ended, and the handlers would keep the process alive.
  process.exit();
}
