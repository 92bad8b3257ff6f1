import { CreateSubscription } from "../actions/create";
import { PauseButton, PurgeButton } from "../actions/delivery";
import { SendButton } from "../actions/messages";
import * as api from "../api/routes";
import type { Topic } from "../api/types";
import { bytes, count, exactDuration } from "../lib/format";
import { track, trackRow } from "../lib/history";
import { usePolling } from "../lib/polling";
import { jobQueueHref, topicHref, useRoute } from "../lib/router";
import { can } from "../lib/session";
import { acceptsMessages, hiddenName } from "../lib/topics";
import { Badge, Pager } from "../ui/controls";
import { ActionButton } from "../ui/dialog";
import { Async, Card, Empty, PageHeader } from "../ui/layout";
import { TopicLink } from "../ui/links";
import { PerSecond, Stat } from "../ui/stats";
import { Count } from "../ui/text";
import { canUseDeadLetters, DeadLetters } from "./dead-letters";
import { Notices, ProblemCallout } from "./diagnosis";
import { DelayedMessages, Messages } from "./messages";
import { OverviewTable } from "./overview-table";
import { Segments } from "./segments";
import { TopicSettings } from "./settings";
import { type Tab, Tabs } from "./tabs";
import { ReaderGroups, Schedules, Triggers } from "./topic-lists";

/** name is the one in the address, because rights on a link do not apply to the topic's own name. */
function tabs(topic: Topic, name: string): Tab[] {
  return [
    { path: "", label: "Status", content: <Status topic={topic} /> },
    { path: "messages", label: "Messages", permitted: can("peek", name), content: <Messages topic={name} /> },
    {
      path: "delayed",
      label: "Delayed",
      permitted: can("listDelayed", name),
      count: topic.messages.delayed,
      more: topic.messages.delayed_more,
      content: <DelayedMessages topic={name} />,
    },
    { path: "dead-letters", label: "Dead letters", permitted: canUseDeadLetters(name), content: <DeadLetters topic={name} /> },
    { path: "triggers", label: "Triggers", permitted: can("listTriggers", name), content: <Triggers topic={name} /> },
    { path: "schedules", label: "Schedules", permitted: can("listSchedules", name), content: <Schedules topic={name} /> },
    { path: "readers", label: "Reader groups", permitted: can("listReaderGroups", name), content: <ReaderGroups topic={name} /> },
    { path: "settings", label: "Settings", content: <TopicSettings topic={topic} /> },
  ];
}

export function TopicView({ name, tab }: { name: string; tab?: string }) {
  const loaded = usePolling([name], () => api.getTopic(name));
  const found = loaded.error?.status === 404 ? undefined : loaded.data;
  const badges = (
    <>
      <span class="tag">{found?.link ? "Link" : found?.sns_topic ? "SNS topic" : "Topic"}</span>
      {found?.link && (
        <span class="muted">
          to <TopicLink name={found.link.target} />
        </span>
      )}
      {found?.paused && <Badge>Paused</Badge>}
      {found?.state === "open" && (found.backlog_bytes ?? 0) >= (found.config.max_backlog_bytes ?? Infinity) && (
        <Badge tone="error">Backlog full</Badge>
      )}
      {found?.state === "sealed" && <Badge>Sealed</Badge>}
      {found?.fence?.active && <Badge>Fenced</Badge>}
    </>
  );
  return (
    <>
      <PageHeader title={name} parents={[["Overview", "#/"]]} badges={badges}>
        {found?.job_queue && can("getJobQueue", found.job_queue.name) && (
          <a class="button quiet" href={jobQueueHref(found.job_queue.name)}>
            View its {found.job_queue.backfill ? "backfill" : "job queue"}
          </a>
        )}
        {found && can("pauseTopic", found.link?.target ?? name) && <PauseButton topic={name} paused={found.paused} />}
        {found && !found.link && <PurgeButton topic={name} />}
        {found && acceptsMessages(found) && <SendButton topic={name} />}
      </PageHeader>
      <Async of={loaded}>{(topic) => <Tabs tabs={tabs(topic, name)} current={tab} href={(path) => topicHref(name, path)} />}</Async>
    </>
  );
}

function Status({ topic }: { topic: Topic }) {
  const { messages, segments, config, link } = topic;
  // The overview has rows under the name of a link only if its topic is hidden.
  const name = link?.target === hiddenName ? link.name : (link?.target ?? topic.name);
  const { cursor } = useRoute().query;
  const overview = usePolling([name, cursor], () => api.getOverview({ topic: name, cursor, limit: 25 }));
  const firstRow = overview.data?.rows[0];
  const ownRow = overview.data?.rows.find((row) => !row.subscription);
  const create = (
    <ActionButton needs="createSubscription" topic={name} small icon="plus" dialog={<CreateSubscription topic={name} />}>
      Create subscription
    </ActionButton>
  );
  return (
    <>
      <dl class="stats">
        <Stat label="Produced" history={trackRow(firstRow, "produce_rate")} fromZero>
          <PerSecond value={firstRow?.produce_rate} />
        </Stat>
        <Stat label="Stored" history={track(`${name}/stored`, topic, messages.stored)}>
          <Count value={messages.stored} />
        </Stat>
        <Stat label="Size" note={config.retention?.age ? `Kept for ${exactDuration(config.retention.age)}` : "No age limit"}>
          {bytes(messages.bytes)}
        </Stat>
        <Stat label="Delayed" history={track(`${name}/delayed`, topic, messages.delayed)}>
          <Count value={messages.delayed} more={messages.delayed_more} />
        </Stat>
        <Stat label="Open segments" note={`${count(segments.sealed)} sealed${segments.hot ? `, ${count(segments.hot)} hot` : ""}`}>
          <Count value={segments.open} />
        </Stat>
      </dl>
      {ownRow?.problems?.map((problem) => (
        <ProblemCallout topic={name} problem={problem} />
      ))}
      {overview.data?.problems?.map((problem) => (
        <ProblemCallout problem={problem} />
      ))}
      <Notices notices={topic.notices} />
      <Card title="Subscriptions" tools={create}>
        <Async of={overview}>
          {({ rows, totals, next_cursor }) => (
            <>
              {rows.some((row) => row.subscription) ? (
                <OverviewTable rows={rows.filter((row) => row.subscription)} withinTopic />
              ) : totals.unchecked > 0 ? (
                <Empty icon="clock" title="Checking the subscriptions" />
              ) : (
                <Empty title="No subscriptions">
                  <p>Consumers need a subscription to receive this topic's messages.</p>
                </Empty>
              )}
              <Pager next={next_cursor} />
            </>
          )}
        </Async>
      </Card>
      <Segments topic={{ ...topic, name }} />
    </>
  );
}
