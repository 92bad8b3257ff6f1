// The segments of a topic: their picture, their load, and the latest splits and merges.
import { loadSegments } from "../api/paging";
import * as api from "../api/routes";
import type { SegmentEvent, Topic } from "../api/types";
import { bytes, count, plural, sentence } from "../lib/format";
import { interval, usePolling } from "../lib/polling";
import { useRoute } from "../lib/router";
import { Badge, QueryChoices } from "../ui/controls";
import { Async, Card, Empty } from "../ui/layout";
import { PerSecond } from "../ui/stats";
import { Table } from "../ui/table";
import { Code, Text, Time } from "../ui/text";
import { loadOf, percent, SegmentChart } from "./segment-chart";

const busiestShown = 8;

export function Segments({ topic }: { topic: Topic }) {
  const span = Number(useRoute().query.span) || undefined;
  const loaded = usePolling([topic.name], () => loadSegments(topic.name), interval.fast);
  const events = usePolling([topic.name], () => api.listEvents(topic.name), interval.slow);
  const busiest = usePolling([topic.name], () => api.listSegments(topic.name, { sort: "load", limit: busiestShown }));
  const { open } = topic.segments;
  // The picture of a single segment would be one plain box.
  const hasHistory = (loaded.data?.segments.length ?? topic.segments.open + topic.segments.sealed) > 1;
  const spans = { All: "", "1 day": "86400", "1 hour": "3600", "5 minutes": "300" };
  return (
    <>
      {(hasHistory || loaded.error) && (
        <Card title="Segments" tools={<QueryChoices label="Time shown" name="span" options={spans} />}>
          <Async of={loaded}>
            {({ segments, partial }) => (
              <div class="card-body stack tight">
                <SegmentChart segments={segments} span={span} />
                {partial && <p class="hint">This topic has more sealed segments than the picture shows.</p>}
              </div>
            )}
          </Async>
        </Card>
      )}
      <div class="columns">
        <Card title={open > busiestShown ? `Busiest ${busiestShown} of ${count(open)} open segments` : "Open segments"}>
          <Table
            label="Open segments"
            rows={busiest.data?.segments ?? []}
            rowKey={(segment) => segment.id}
            columns={[
              {
                label: "Segment",
                kind: "main",
                cell: (segment) => (
                  <>
                    <Code value={segment.id} /> {segment.load?.hot && <Badge tone="error">Hot key</Badge>}
                  </>
                ),
              },
              { label: "Slots", kind: "number", cell: ({ range }) => `${range.lo}–${range.hi - 1}` },
              { label: "Messages", kind: "number", cell: (segment) => <PerSecond value={loadOf(segment).messages_per_second} /> },
              { label: "Bytes", kind: "number", cell: (segment) => `${bytes(loadOf(segment).bytes_per_second)}/s` },
              {
                label: "Load",
                kind: "number",
                hint: "Relative to the target of one segment",
                cell: (segment) => percent(loadOf(segment).score),
              },
            ]}
          />
        </Card>
        <Card title="Splits and merges">
          <Async of={events}>{(page) => <Events events={page.events} />}</Async>
        </Card>
      </div>
    </>
  );
}

function Events({ events }: { events: SegmentEvent[] }) {
  if (events.length === 0) {
    return (
      <Empty icon="clock" title="None yet">
        <p>A segment splits when its load stays above the target, and merges again when the load falls.</p>
      </Empty>
    );
  }
  const change = ({ action, segments, made }: SegmentEvent) =>
    ({ split: `Split into ${made.length}`, merge: `Merged ${plural(segments.length, "segment")}`, hot: "Hot key" })[action];
  return (
    <Table
      label="Splits and merges"
      rows={events}
      rowKey={(event) => event.id}
      columns={[
        { label: "When", cell: (event) => <Time value={event.at} /> },
        { label: "Change", cell: change },
        { label: "Reason", kind: "main", cell: (event) => <Text value={sentence(event.reason)} /> },
      ]}
    />
  );
}
