// The consumers of a subscription, and the messages that they hold.
import { useState } from "preact/hooks";
import type { ConsumerStatus, Subscription } from "../api/types";
import { plural } from "../lib/format";
import { Badge, Button } from "../ui/controls";
import { Card, Empty } from "../ui/layout";
import { Table } from "../ui/table";
import { Code, Count, None, Text, Time } from "../ui/text";

/** A long list would push the pending messages out of view. The server lists stopped consumers first. */
const shownAtFirst = 10;

export function Consumers({ status, title = "Consumers" }: Pick<Subscription, "status"> & { title?: string }) {
  const { consumers = [], consumers_unavailable } = status;
  const [showAll, setShowAll] = useState(false);
  const shown = showAll ? consumers : consumers.slice(0, shownAtFirst);
  const unattributed = consumers.reduce((rest, consumer) => rest - consumer.in_flight, status.in_flight);
  const tools = (
    <>
      {unattributed > 0 && <span class="muted">The consumer of {plural(unattributed, "message")} in flight is unknown.</span>}
      {shown.length < consumers.length && (
        <Button small onClick={() => setShowAll(true)}>
          Show {consumers.length - shown.length} more
        </Button>
      )}
    </>
  );
  return (
    <Card title={title} tools={tools}>
      {consumers.length === 0 ? (
        <Empty title={consumers_unavailable ? "The consumers are unknown" : "No consumer was seen in the last hour"}>
          <p>
            <Text value={consumers_unavailable ?? "A consumer is listed here once it polls, even if it receives nothing."} />
          </p>
        </Empty>
      ) : (
        <Table
          label={title}
          rows={shown}
          rowKey={(consumer) => String(consumers.indexOf(consumer))} // hidden names are not unique
          columns={[
            { label: "Consumer", kind: "main", cell: (consumer) => <Name {...consumer} /> },
            { label: "Last seen", cell: ({ last_seen_at }) => (last_seen_at ? <Time value={last_seen_at} /> : <None />) },
            { label: "In flight", kind: "number", cell: (consumer) => <Count value={consumer.in_flight} /> },
            {
              label: "Expired",
              kind: "number",
              hint: "Messages whose claim expired, and that have not been claimed again",
              cell: (consumer) => <Count value={consumer.expired} />,
            },
          ]}
        />
      )}
    </Card>
  );
}

function Name({ name, silent }: ConsumerStatus) {
  return (
    <span class="row">
      <Code value={name} />
      {silent && <Badge tone="warning">Silent</Badge>}
    </span>
  );
}
