// A reader in a failover of the database, against scripted responses.
import assert from "node:assert/strict";
import { json } from "node:stream/consumers";
import { test } from "node:test";
import { Client, read, type RewoundError } from "spillway-mq";
import { collect, proxy } from "./support.js";

const plan = (...segments: object[]): object => ({ topic_id: "t", cursor: "c", segments, sealed: segments.length === 0 });

test("a reader returns to the common point", async (t) => {
  const grant = { segment: "a", offset: 8, history: "old" };
  const page = { records: [], next_offset: 3, end_of_segment: false, history: "new" };
  const replies: Record<string, object[]> = {
    follow: [plan(grant, { segment: "lost", offset: 2, history: "old" }), plan(grant), plan()],
    poll: [{ segments: [{ segment: "a" }] }, { segments: [{ segment: "a" }] }],
    records: [{ ...page, primary_changed: true }, { ...page, end_of_segment: true }],
  };
  const requests: Record<string, any[]> = {};
  const url = await proxy(t, async (request, response) => {
    const { pathname, searchParams } = new URL(request.url!, "http://127.0.0.1");
    const action = pathname.split("/").at(-1)!;
    (requests[action] ??= []).push(action === "records" ? searchParams.get("history") : await json(request));
    response.writeHead(200, { "Content-Type": "application/json" }).end(JSON.stringify(replies[action]!.shift()));
  });
  const reports: RewoundError[] = [];
  await collect(read(new Client(url), "orders", { on_rewound: (error) => reports.push(error) }));

  assert.deepEqual(reports.map((r) => [r.segment, r.offset, r.rewound_to]), [["a", 8, 3], ["lost", 2, 0]]);
  assert.deepEqual(requests.records, ["old", "new"]);
  assert.deepEqual(requests.poll![1].segments, [{ segment: "a", offset: 3, history: "new" }]);
  assert.deepEqual(requests.follow!.slice(1), [{ cursor: "c", finished: [] }, { cursor: "c", finished: ["a"], histories: { a: "new" } }]);
});
