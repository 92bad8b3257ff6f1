// How far a subscription has come with its jobs, if it counts them or its topic is sealed.
import * as api from "../api/routes";
import type { Subscription, Topic } from "../api/types";
import { count, duration } from "../lib/format";
import { interval, usePolling } from "../lib/polling";
import { can } from "../lib/session";
import { Badge } from "../ui/controls";
import { Card, Facts } from "../ui/layout";
import { Count, Time } from "../ui/text";

/** Loads a subscription's own topic, if the caller may see it. */
export function useTopic(name: string | undefined, every: number): Topic | undefined {
  return usePolling([name], async () => (name && can("getTopic", name) ? api.getTopic(name) : undefined), every).data;
}

/** Without totals, every message of the segments that is not unfinished counts as finished. */
function finishedOf({ totals, segments, ready, in_flight, delayed }: Subscription["status"]) {
  if (totals) return totals.succeeded + totals.dead_lettered + (totals.cancelled ?? 0) + totals.removed;
  return Math.max(0, segments.reduce((sum, segment) => sum + segment.end, 0) - ready - in_flight - delayed);
}

/** `rate` is the number of messages that are finished in a second. */
export function Progress({ subscription, rate }: { subscription: Subscription; rate?: number }) {
  const { status } = subscription;
  const { totals, completion, end } = status;
  const topic = useTopic(subscription.topic, interval.slow);
  const sealed = end || topic?.state === "sealed";
  if (!totals && !sealed) return null;

  const finished = finishedOf(status);
  const remaining = end ? 0 : status.ready + status.in_flight + status.delayed + (topic?.messages.delayed ?? 0);
  const all = finished + remaining;
  const facts = {
    Succeeded: totals && <Count value={totals.succeeded} />,
    "Dead-lettered": totals && <Count value={totals.dead_lettered} />,
    Cancelled: totals?.cancelled ? <Count value={totals.cancelled} /> : undefined,
    Removed: totals && <Count value={totals.removed} />,
    Remaining: !end && <Count value={remaining} atMost={status.ready_is_upper_bound} />,
    "Time left": remaining > 0 && (rate ? `About ${duration(Math.ceil(remaining / rate))}` : "Unknown"),
    Announced: totals && end && (completion ? <Time value={completion.announced_at} /> : "Not yet"),
    Round: completion && completion.round > 1 ? completion.round : undefined,
  };
  return (
    <Card title="Progress" tools={end && <Badge tone="ok">Ended</Badge>}>
      <div class="card-body stack tight">
        <p>
          Finished {count(finished)} of {count(all)}. {end && "The topic is sealed, and nothing is left."}
          {topic && !sealed && "More jobs can be sent until the topic is sealed."}
        </p>
        <progress aria-label="Finished jobs" value={end ? all || 1 : finished} max={all || 1} />
        <Facts inline facts={facts} />
      </div>
    </Card>
  );
}
