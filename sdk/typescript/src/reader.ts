// Reading a topic as a log.
import { type Client, CLIENT, connection, route } from "./client.js";
import { type Entry, type Message, toMessage } from "./messages.js";
import type { Position } from "./schemas.js";
import { typeTag, validate } from "./validate.js";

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

/** A restore or a failover of PostgreSQL lost messages that `read` had passed. Others may get their IDs. */
export class RewoundError extends Error {
  override readonly name = "RewoundError";

  /** `segment` and `offset` were the reader's position. The messages from `rewound_to` on were lost. */
  constructor(readonly topic: string, readonly segment: string, readonly offset: number, readonly rewound_to: number) {
    const where = `segment ${segment} of topic ${topic}`;
    super(`a restore or a failover rewound the reader from offset ${offset} to ${rewound_to} in ${where}`);
  }
}

export interface ReadOptions {
  start?: Position;
  follow?: boolean;
  /** With false, a body that comes by reference is left for `message.stream()`. */
  download?: boolean;
  /** Called when messages were dropped unread; `console.warn` by default. Reading continues unless it throws. */
  on_dropped?: (error: DroppedError) => unknown;
  /** Like `on_dropped`, for messages that a restore or a failover lost after they were read. */
  on_rewound?: (error: RewoundError) => unknown;
}

type SegmentPosition = { segment: string; offset: number; history?: string | undefined };
type Plan = { topic_id: string; segments: SegmentPosition[]; cursor: string; sealed: boolean };
type Page = {
  records: Entry[];
  next_offset: number;
  end_of_segment: boolean;
  dropped?: number;
  removed?: true;
  history?: string;
  primary_changed?: boolean;
};

/** Returns the `histories` of a follow request, or nothing if there are none, because older servers reject the field. */
function historiesOf(positions: SegmentPosition[]): Record<string, string> | undefined {
  const entries = positions.flatMap(({ segment, history }) => (history ? [[segment, history] as const] : []));
  return entries.length > 0 ? Object.fromEntries(entries) : undefined;
}

function hasExpired(client: Client, entry?: Entry): boolean {
  return entry?.expires_at !== undefined && new Date(entry.expires_at) <= client.serverTime();
}

/** Yields records up to the first expired one, and returns that record's offset if there is one. */
async function* untilExpired<T>(
  client: Client,
  topicPath: string,
  records: Entry[],
  trustFirst: boolean,
  download: boolean,
): AsyncGenerator<Message<T>, number | undefined> {
  for (const [i, entry] of records.entries()) {
    const expired = (): boolean => !(trustFirst && i === 0) && hasExpired(client, entry);
    const message = expired() ? undefined : toMessage<T>({ connection: client[connection], topicPath }, entry);
    if (entry.reference && download) await message?.bytes();
    if (!message || expired()) return Number(entry.id.split("-").at(-1)); // it may expire during a download
    yield message;
  }
  return undefined;
}

/**
 * Yields a topic's messages, in order within each key.
 * Reading ends at the newest message or, with `follow`, when the topic is sealed and fully read.
 */
export async function* read<T = unknown>(client: Client, topic: string, options: ReadOptions = {}): AsyncGenerator<Message<T>, void> {
  validate({ client }, { client: CLIENT });
  client[connection].warnOfUnknownOptions("read", options, ["start", "follow", "download", "on_dropped", "on_rewound"]);
  const { start = "earliest", follow = false, download = true, on_dropped = console.warn, on_rewound = console.warn } = options;
  const path = route(topic);
  let positions = new Map<string, SegmentPosition>();
  let plan = await client.call<Plan>("POST", `${path}/follow`, { start });
  // Retention drops the oldest messages continuously, so a reader that starts there would often report a loss at once.
  // A segment's first read therefore reports nothing if it happens within 5 seconds of the start.
  const atOldest = typeTag(start) === "Date" || (typeof start === "string" && start !== "latest");
  let graceEnds = atOldest ? performance.now() + 5000 : 0;
  while (!plan.sealed) {
    const { topic_id, cursor } = plan;
    const segments = plan.segments.map(({ segment, offset, history }) => positions.get(segment) ?? { segment, offset, history });
    positions = new Map(segments.map((at) => [at.segment, at]));
    const poll = { topic_id, segments, wait: follow ? 20 : 0 };
    const changed = await client.call<{ segments: { segment: string }[] }>("POST", `${path}/poll`, poll);
    if (changed.segments.length === 0 && !follow) return;
    const finished: string[] = [];
    let primaryChanged = false;
    for (const { segment } of changed.segments) {
      const { offset, history } = positions.get(segment)!;
      const query = `offset=${offset}&limit=1000&topic_id=${topic_id}${history ? `&history=${encodeURIComponent(history)}` : ""}`;
      const page = await client.call<Page>("GET", `${path}/segments/${segment}/records?${query}`).catch((error): Page => {
        if (error.code !== "segment_not_found") throw error;
        return { records: [], next_offset: 0, end_of_segment: true, removed: true }; // retention removed the segment
      });
      if (page.primary_changed) {
        primaryChanged = true;
        if (page.next_offset < offset) await on_rewound(new RewoundError(topic, segment, offset, page.next_offset));
      }
      // The server has just found the first record unexpired, which overrides our estimate of its clock.
      // Delivering that record in any case guarantees progress.
      const trustFirst = hasExpired(client, page.records[0]);
      if ((page.dropped || page.removed) && performance.now() >= graceEnds) {
        await on_dropped(new DroppedError(topic, segment, offset, page.dropped));
      }
      // If a record seems expired, read again from there and let the server decide: a wrong clock loses nothing.
      const resumeAt = yield* untilExpired<T>(client, path, page.records, trustFirst, download);
      positions.set(segment, { segment, offset: resumeAt ?? page.next_offset, history: page.history });
      if (page.end_of_segment && resumeAt === undefined) finished.push(segment);
    }
    graceEnds = 0;
    if (finished.length === 0 && !primaryChanged) continue;
    // A failover may have taken back a split, a merge or a seal.
    const histories = historiesOf(finished.map((segment) => positions.get(segment)!));
    plan = await client.call<Plan>("POST", `${path}/follow`, { cursor, finished, histories });
    const known = new Set([...finished, ...plan.segments.map(({ segment }) => segment)]);
    for (const { segment, offset } of positions.values()) {
      if (!known.has(segment) && offset > 0) await on_rewound(new RewoundError(topic, segment, offset, 0));
    }
  }
}
