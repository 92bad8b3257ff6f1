// Received messages, and reading a topic as a log.
import { type Client, type Failure, type Position, route, sendRequest, SpillwayError, type Strings } from "./client.js";

export interface Message {
  id: string;
  key: Buffer;
  body: Buffer;
  headers: Strings;
  dedup_id?: string;
  attempt: number;
  created_at: Date;
}

/** Truncation, a purge or retention dropped messages before `read` reached them. */
export class DroppedError extends Error {
  override readonly name = "DroppedError";

  /** `segment` and `offset` are the reader's position. `count` is absent if retention has removed the whole segment. */
  constructor(readonly topic: string, readonly segment: string, readonly offset: number, readonly count?: number) {
    const where = `segment ${segment} of topic ${topic}`;
    super(
      count === undefined
        ? `retention removed ${where}; any messages from offset ${offset} on were dropped unread`
        : `truncation, a purge or retention dropped ${count} unread from offset ${offset} on in ${where}`,
    );
  }
}

export interface ReadOptions {
  start?: Position;
  follow?: boolean;
  /** Called when messages were dropped unread; `console.warn` by default. Reading continues unless it throws. */
  on_dropped?: (error: DroppedError) => unknown;
}

type Reference = { url: string; headers?: Strings; offset: number; length: number; format: string };
type Texts = Partial<Record<"key" | "key_base64" | "body" | "body_base64" | "dedup_id", string>>;
type Optional = Texts & { headers?: Strings; attempt?: number; reference?: Reference; error?: Failure };
export type Entry = Optional & { id: string; created_at: string; expires_at?: string };
type Plan = { topic_id: string; segments: { segment: string; offset: number }[]; cursor: string; sealed: boolean };
type Page = { records: Entry[]; next_offset: number; end_of_segment: boolean; dropped?: number; removed?: true };

export function bytesOf(entry: Entry, name: "key" | "body"): Buffer {
  const encoded = entry[`${name}_base64`];
  return encoded ? Buffer.from(encoded, "base64") : Buffer.from(entry[name] ?? "");
}

export async function decode(client: Client, entry: Entry): Promise<Message> {
  const { id, headers = {}, dedup_id, attempt = 0, reference, error } = entry;
  if (error) throw new SpillwayError(error);
  const body = reference?.length ? await download(client, reference) : bytesOf(entry, "body");
  return { id, key: bytesOf(entry, "key"), body, headers, dedup_id, attempt, created_at: new Date(entry.created_at) };
}

async function download(client: Client, { url, headers, offset, length, format }: Reference): Promise<Buffer> {
  if (format !== "payload") {
    throw new SpillwayError({ code: "unsupported", message: "the body is in a large compressed batch" });
  }
  const range = `bytes=${offset}-${offset + length - 1}`;
  return (await client.retry(() => sendRequest(url, { headers: { ...headers, range } }, length))).body;
}

function hasExpired(client: Client, entry?: Entry): boolean {
  return entry?.expires_at !== undefined && new Date(entry.expires_at) <= client.serverTime();
}

/** Yields records up to the first expired one, and returns that record's offset if there is one. */
async function* untilExpired(
  client: Client,
  records: Entry[],
  trustFirst: boolean,
): AsyncGenerator<Message, number | undefined> {
  for (const [i, entry] of records.entries()) {
    const expired = (): boolean => !(trustFirst && i === 0) && hasExpired(client, entry);
    const message = expired() ? undefined : await decode(client, entry);
    if (!message || expired()) return Number(entry.id.split("-").at(-1)); // it may expire during a download
    yield message;
  }
  return undefined;
}

/**
 * Yields a topic's messages, in order within each key.
 * Reading ends at the newest message or, with `follow`, when the topic is sealed and fully read.
 */
export async function* read(
  client: Client,
  topic: string,
  { start = "earliest", follow = false, on_dropped = console.warn }: ReadOptions = {},
): AsyncGenerator<Message, void> {
  const path = route(topic);
  const offsets = new Map<string, number>();
  let plan = await client.call<Plan>("POST", `${path}/follow`, { start });
  // Retention drops the oldest messages continuously, so a reader that starts there would often report a loss at once.
  // A segment's first read therefore reports nothing if it happens within 5 seconds of the start.
  const atOldest = start instanceof Date || (typeof start === "string" && start !== "latest");
  let graceEnds = atOldest ? performance.now() + 5000 : 0;
  while (!plan.sealed) {
    const { topic_id, cursor } = plan;
    for (const { segment, offset } of plan.segments) offsets.set(segment, offsets.get(segment) ?? offset);
    const segments = plan.segments.map(({ segment }) => ({ segment, offset: offsets.get(segment) }));
    const poll = { topic_id, segments, wait: follow ? 20 : 0 };
    const changed = await client.call<{ segments: { segment: string }[] }>("POST", `${path}/poll`, poll);
    if (changed.segments.length === 0 && !follow) return;
    const finished: string[] = [];
    for (const { segment } of changed.segments) {
      const offset = offsets.get(segment) ?? 0;
      const query = `offset=${offset}&limit=1000&topic_id=${topic_id}`;
      const page = await client.call<Page>("GET", `${path}/segments/${segment}/records?${query}`).catch((error): Page => {
        if (error.code !== "segment_not_found") throw error;
        return { records: [], next_offset: 0, end_of_segment: true, removed: true }; // retention removed the segment
      });
      // The server has just found the first record unexpired, which overrides our estimate of its clock.
      // Delivering that record in any case guarantees progress.
      const trustFirst = hasExpired(client, page.records[0]);
      if ((page.dropped || page.removed) && performance.now() >= graceEnds) {
        await on_dropped(new DroppedError(topic, segment, offset, page.dropped));
      }
      // If a record seems expired, read again from there and let the server decide: a wrong clock loses nothing.
      const resumeAt = yield* untilExpired(client, page.records, trustFirst);
      offsets.set(segment, resumeAt ?? page.next_offset);
      if (page.end_of_segment && resumeAt === undefined) finished.push(segment);
    }
    graceEnds = 0;
    if (finished.length > 0) plan = await client.call<Plan>("POST", `${path}/follow`, { cursor, finished });
  }
}
