// How far a subscription has come with its jobs, if it counts them or its topic is sealed.
import type { Subscription, Topic } from "../api/types";
import { count } from "../lib/format";
import { Badge } from "../ui/controls";
import { Card, Facts } from "../ui/layout";
import { Count, Time } from "../ui/text";
import { timeLeft } from "./job-queue-state";

/** Without totals, every message of the segments that is not unfinished counts as finished. */
function finishedOf({ totals, segments, ready, in_flight, delayed }: Subscription["status"]) {
  if (totals) return totals.succeeded + totals.dead_lettered + (totals.cancelled ?? 0) + totals.removed;
  return Math.max(0, segments.reduce((sum, segment) => sum + segment.end, 0) - ready - in_flight - delayed);
}

export function Progress({ subscription, topic }: { subscription: Subscription; topic?: Topic | null }) {
  const { status } = subscription;
  const { totals, completion, end } = status;
  const sealed = end || topic?.state === "sealed";
  if (!totals && !sealed) return null;

  const finished = finishedOf(status);
  const remaining = end ? 0 : status.ready + status.in_flight + status.delayed + (topic?.messages.delayed ?? 0);
  const all = finished + remaining;
  const more = !end && topic?.messages.delayed_more;
  const facts = {
    Succeeded: totals && <Count value={totals.succeeded} />,
    "Dead-lettered": totals && <Count value={totals.dead_lettered} />,
    Cancelled: totals?.cancelled ? <Count value={totals.cancelled} /> : undefined,
    Removed: totals && <Count value={totals.removed} />,
    Remaining: !end && <Count value={remaining} atMost={status.ready_is_upper_bound} more={more} />,
    "Time left": remaining > 0 && timeLeft(status.time_left, status.in_flight),
    Announced: totals && end && (completion ? <Time value={completion.announced_at} /> : "Not yet"),
    Round: completion && completion.round > 1 ? completion.round : undefined,
  };
  return (
    <Card title="Progress" tools={end && <Badge tone="ok">Ended</Badge>}>
      <div class="card-body stack tight">
        <p>
          Finished {count(finished)} of {more && "at least "}
          {count(all)}. {end && "The topic is sealed, and nothing is left."}
          {topic && !sealed && "More jobs can be sent until the topic is sealed."}
        </p>
        <progress aria-label="Finished jobs" value={end ? all || 1 : finished} max={all || 1} />
        <Facts inline facts={facts} />
      </div>
    </Card>
  );
}
