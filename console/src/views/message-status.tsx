// Shows where one message stands in each subscription of its topic.
import { useState } from "preact/hooks";
import * as api from "../api/routes";
import type { MessageStatus } from "../api/types";
import { plural } from "../lib/format";
import { interval, usePolling } from "../lib/polling";
import { subscriptionHref, topicHref } from "../lib/router";
import { Badge, Button } from "../ui/controls";
import { ErrorText } from "../ui/layout";
import { Code } from "../ui/text";
import { NextAttempt, PendingBadge, timeInFlight } from "./diagnosis";

/** Each subscription costs a request, so more are shown only on demand. */
const pageSize = 5;

export function MessageStatuses({ topic, id }: { topic: string; id: string }) {
  const { data, error } = usePolling([topic], () => api.listSubscriptions(topic), interval.never);
  const [shown, setShown] = useState(pageSize);
  const subscriptions = data?.subscriptions ?? [];
  if (subscriptions.length === 0 && !error) return null;
  return (
    <section class="stack tight" aria-label="Delivery">
      <h3>Delivery</h3>
      {error && <ErrorText error={error} />}
      {subscriptions.slice(0, shown).map(({ name }) => (
        <Status key={name} topic={topic} name={name} id={id} />
      ))}
      {subscriptions.length > shown && (
        <Button small onClick={() => setShown(shown + pageSize)}>
          More subscriptions
        </Button>
      )}
    </section>
  );
}

function Status({ topic, name, id }: { topic: string; name: string; id: string }) {
  const { data, error } = usePolling([topic, name, id], () => api.getMessageStatus(topic, name, id), interval.slow);
  return (
    <div>
      <div class="row">
        <a href={subscriptionHref(topic, name)}>{name}</a>
        {error ? <ErrorText error={error} /> : data && <State status={data} />}
        {data?.consumer && (
          <span class="muted">
            claimed by <Code value={data.consumer} />
          </span>
        )}
      </div>
      {data?.reason && <Code value={data.reason} />}
    </div>
  );
}

function Outcome({ status: { outcome, outcome_detail, dead_letter } }: { status: MessageStatus }) {
  return (
    <>
      <Badge>Finished</Badge>
      <span class="muted">
        {outcome === "acknowledged" && "acknowledged by a consumer, or by an operator's skip"}
        {outcome === "dead_lettered" && "dead-lettered"}
        {outcome === "cancelled" && "cancelled"}
        {outcome === "removed" && `removed${outcome_detail ? `: ${outcome_detail}` : ""}`}
        {!["acknowledged", "dead_lettered", "cancelled", "removed"].includes(outcome ?? "") &&
          "unknown whether acknowledged, skipped or dead-lettered"}
        {dead_letter && (
          <>
            {" as "}
            <Code value={dead_letter.id} /> in <a href={topicHref(dead_letter.topic)}>{dead_letter.topic}</a>
          </>
        )}
      </span>
    </>
  );
}

function State({ status }: { status: MessageStatus }) {
  const { state, attempts = 0 } = status;
  if (state === "filtered") return <Badge>Filtered out</Badge>;
  if (state === "not_stored") return <Badge>No longer stored</Badge>;
  if (state === "finished") return <Outcome status={status} />;
  const message = { ...status, state, attempts };
  return (
    <>
      <PendingBadge message={message} />
      {state !== "ready" && (
        <span class="muted">
          {timeInFlight(message) && `for ${timeInFlight(message)}, `}
          {plural(attempts, "attempt")}, {state === "waiting" && "next "}
          <NextAttempt message={message} />
        </span>
      )}
    </>
  );
}
