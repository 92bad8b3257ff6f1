// The view of a subscription. The subscription of an SQS queue is presented as the queue, under the topic's name.
import { useLayoutEffect } from "preact/hooks";
import { PauseButton, PurgeButton } from "../actions/delivery";
import { SendButton } from "../actions/messages";
import * as api from "../api/routes";
import type { OverviewRow, Subscription, Topic } from "../api/types";
import { count, duration, exactDuration, plural } from "../lib/format";
import { track, trackRow } from "../lib/history";
import { type Loaded, usePolling } from "../lib/polling";
import { jobQueueHref, navigate, route, subscriptionHref, topicHref } from "../lib/router";
import { can } from "../lib/session";
import { endpointOf } from "../lib/sns";
import { acceptsMessages, hiddenName, useTopic } from "../lib/topics";
import { Badge } from "../ui/controls";
import { ReadOnly } from "../ui/dialog";
import { Async, Card, Empty, PageHeader } from "../ui/layout";
import { PerSecond, Stat } from "../ui/stats";
import { Count, None, Time } from "../ui/text";
import { Consumers } from "./consumers";
import { canUseDeadLetters, DeadLetters } from "./dead-letters";
import { Diagnosis } from "./diagnosis";
import { DelayedMessages, Messages } from "./messages";
import { Pending } from "./pending";
import { Progress } from "./progress";
import { SubscriptionSettings } from "./settings";
import { type Tab, Tabs } from "./tabs";

export function SubscriptionView({ topic, name, tab }: { topic: string; name: string; tab?: string }) {
  const queue = name === api.queueSubscription;
  const loaded = usePolling([topic, name], () => api.getSubscription(topic, name));
  // Only the overview has rates and the number of dead letters.
  const rows = usePolling([topic, name], () => api.getOverview({ topic, search: name })).data?.rows;
  const row = rows?.find((each) => each.subscription === name);
  const { data: ownTopic, error: topicError } = useTopic(topic);
  // The topic determines which page and which actions apply.
  const shown: Loaded<Subscription> = ownTopic === undefined && !topicError ? { error: loaded.error } : loaded;
  const found = shown.error?.status === 404 ? undefined : shown.data;
  // Through a link to a topic outside their prefixes, callers may change only the subscriptions that have one of those prefixes.
  const foreign = ownTopic?.link?.target === hiddenName && !can("getSubscription", name);
  const isJobQueue = !foreign && ownTopic?.job_queue?.part === "jobs" && name === api.jobQueueSubscription;
  useLayoutEffect(() => {
    if (isJobQueue) navigate(jobQueueHref(topic, tab, route.value.query), true);
  }, [isJobQueue]);

  function tabs(subscription: Subscription): Tab[] {
    const target = subscription.config.dead_letter_topic || subscription.sns?.dead_letter_queue;
    // Without a dead-letter topic of its own, the subscription may belong to one.
    const ofTopic = target ? <DeadLetters topic={target} source={subscription} /> : <DeadLetters topic={topic} via={name} />;
    const deadLetters = subscription.sns && !target ? <NoDeadLetterQueue /> : ofTopic;
    return [
      { path: "", label: "Status", content: <Status subscription={subscription} ownTopic={ownTopic} row={row} /> },
      { path: "messages", label: "Messages", permitted: can("peek", topic), content: <Messages topic={topic} /> },
      {
        path: "delayed",
        label: "Delayed",
        permitted: can("listDelayed", topic),
        count: row?.topic_delayed,
        more: row?.topic_delayed_more,
        content: <DelayedMessages topic={topic} />,
      },
      { path: "dead-letters", label: "Dead letters", permitted: canUseDeadLetters(target || topic), content: deadLetters },
      { path: "settings", label: "Settings", content: <SubscriptionSettings subscription={subscription} withTopic={queue} /> },
    ];
  }

  const badges = (
    <>
      <span class="tag">{queue ? "SQS queue" : found?.sns ? "SNS subscription" : "Subscription"}</span>
      {(found?.paused || found?.status.topic_paused) && <Badge>Paused</Badge>}
    </>
  );
  const parents: [string, string][] = [["Overview", "#/"]];
  if (!queue) parents.push([topic, topicHref(topic)]);
  return (
    <ReadOnly.Provider value={foreign}>
      <PageHeader title={queue ? topic : (endpointOf(found?.sns) ?? name)} parents={parents} badges={badges}>
        {found && queue && (
          <a class="button quiet" href={topicHref(topic)}>
            View as topic
          </a>
        )}
        {found && <PauseButton topic={topic} subscription={name} paused={found.paused} />}
        {found && <PurgeButton topic={topic} subscription={name} />}
        {found && queue && ownTopic && acceptsMessages(ownTopic) && <SendButton topic={topic} />}
      </PageHeader>
      <Async of={shown}>{(data) => <Tabs tabs={tabs(data)} current={tab} href={(path) => subscriptionHref(topic, name, path)} />}</Async>
    </ReadOnly.Provider>
  );
}

/** The dead letters of an SNS subscription are ordinary messages of another queue. */
function NoDeadLetterQueue() {
  return (
    <Card title="Dead letters">
      <Empty title="No dead-letter queue">
        <p>Undeliverable messages are dropped and counted. Set a RedrivePolicy with the SNS API to keep them.</p>
      </Empty>
    </Card>
  );
}

function Status({ subscription, ownTopic, row }: { subscription: Subscription; ownTopic?: Topic | null; row?: OverviewRow }) {
  const { topic, name, status } = subscription;
  const history = (field: "ready" | "in_flight" | "delayed") => track(`${topic}/${name}/status/${field}`, status, status[field]);
  const jobs = status.trigger?.jobs;
  const lastClaim = status.last_claim_at ? (
    <span>
      Last claim <Time value={status.last_claim_at} />
    </span>
  ) : (
    "No claim recorded"
  );
  return (
    <>
      <dl class="stats">
        <Stat label="Produced" history={trackRow(row, "produce_rate")} fromZero>
          <PerSecond value={row?.produce_rate} />
        </Stat>
        <Stat label="Finished" history={trackRow(row, "finish_rate")} fromZero>
          <PerSecond value={row?.finish_rate} />
        </Stat>
        <Stat label="Ready" history={history("ready")}>
          <Count value={status.ready} atMost={status.ready_is_upper_bound} />
        </Stat>
        <Stat label={jobs ? "Running jobs" : "In flight"} history={history("in_flight")}>
          <Count value={status.in_flight} />
          {jobs && <small> of {count(jobs.concurrency)}</small>}
        </Stat>
        <Stat label="Waiting for retry" history={history("delayed")}>
          <Count value={status.delayed} />
        </Stat>
        <Stat label="Oldest message" note={lastClaim}>
          {status.oldest_age === undefined ? <None /> : duration(Math.ceil(status.oldest_age))}
        </Stat>
      </dl>
      <Progress subscription={subscription} topic={ownTopic} />
      <Diagnosis subscription={subscription} />
      {jobs && <p class="muted">The trigger is asynchronous, with a job timeout of {exactDuration(jobs.job_timeout)}.</p>}
      {status.dropped_unread && (
        <p class="muted">In total, this subscription has lost {plural(status.dropped_unread, "message")} to retention.</p>
      )}
      {status.trigger?.dropped && (
        <p class="muted">In total, this subscription has dropped {plural(status.trigger.dropped, "undeliverable message")}.</p>
      )}
      <Consumers status={status} />
      <Pending subscription={subscription} />
    </>
  );
}
