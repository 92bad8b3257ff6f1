// The triggers, schedules and reader groups of a topic.
import * as api from "../api/routes";
import type { Schedule, Trigger } from "../api/types";
import { count, exactDuration, now, plural } from "../lib/format";
import { interval, usePolling } from "../lib/polling";
import { subscriptionHref, useRoute } from "../lib/router";
import { can } from "../lib/session";
import { command } from "../lib/shell";
import { endpointOf } from "../lib/sns";
import { Badge, Command, Pager } from "../ui/controls";
import { Async, Card, Empty } from "../ui/layout";
import { TopicLink } from "../ui/links";
import { Table } from "../ui/table";
import { Code, Count, None, Time } from "../ui/text";
import { BodyPreview } from "./message-body";

const day = 24 * 3600 * 1000;

function TriggerStatus({ trigger }: { trigger: Trigger }) {
  if (trigger.paused) return <Badge>Paused</Badge>;
  if (trigger.sns?.pending_confirmation) return <Badge tone="warning">Unconfirmed</Badge>;
  const { dropped, last_drop_at } = trigger.health;
  if (dropped && last_drop_at && now() - Date.parse(last_drop_at) < day) return <Badge tone="warning">{count(dropped)} dropped</Badge>;
  if (trigger.health.destination_error && !trigger.health.failures) return <Badge tone="error">{trigger.health.destination_error}</Badge>;
  if (trigger.health.failures) return <Badge tone="error">{plural(trigger.health.failures, "failure")}</Badge>;
  // The health of an asynchronous trigger does not show whether its jobs are settled. Its subscription's diagnosis does.
  return <Badge tone="ok">{isAsync(trigger) ? "Accepting jobs" : "Healthy"}</Badge>;
}

const isAsync = (trigger: Trigger) => trigger.mode === "async";

const modeOf = (trigger: Trigger) => (isAsync(trigger) ? `Async, job timeout ${exactDuration(trigger.job_timeout ?? 0)}` : "Sync");

function RunningJobs({ trigger: { topic, subscription, health } }: { trigger: Trigger }) {
  if (!health.jobs) return <None />;
  return (
    <a href={subscriptionHref(topic, subscription)}>
      {count(health.jobs.running)} of {count(health.jobs.concurrency)}
    </a>
  );
}

function TriggerTarget({ trigger }: { trigger: Trigger }) {
  if (!trigger.forward) return <Code value={endpointOf(trigger.sns) ?? trigger.webhook?.url ?? trigger.lambda ?? trigger.command} />;
  return (
    <span>
      Forwards to <TopicLink name={trigger.forward.topic} />
    </span>
  );
}

export function Triggers({ topic }: { topic: string }) {
  const { cursor } = useRoute().query;
  const loaded = usePolling([topic, cursor], () => api.listTriggers(topic, cursor), interval.slow);
  const link = ({ subscription }: Trigger) => (
    <a href={subscriptionHref(topic, subscription)}>{subscription === api.queueSubscription ? "SQS queue" : subscription}</a>
  );
  return (
    <Card title="Triggers">
      <Async of={loaded}>
        {({ triggers }) =>
          triggers.length === 0 ? (
            <Empty title="No triggers">
              <p>A trigger pushes the messages of a subscription to a webhook, a command, a Lambda function or another topic.</p>
              <Command text="spillway help trigger" />
            </Empty>
          ) : (
            <Table
              label="Triggers"
              rows={triggers}
              rowKey={(trigger) => trigger.subscription}
              columns={[
                { label: "Subscription", cell: link },
                { label: "Status", cell: (trigger) => <TriggerStatus trigger={trigger} /> },
                {
                  label: "Target",
                  kind: "main",
                  cell: (trigger) => <TriggerTarget trigger={trigger} />,
                },
                triggers.some(isAsync) && { label: "Mode", cell: modeOf },
                triggers.some(isAsync) && { label: "Running jobs", kind: "number", cell: (trigger) => <RunningJobs trigger={trigger} /> },
                { label: "Last success", cell: ({ health }) => <Time value={health.last_success_at} /> },
                { label: "Next call", cell: ({ health }) => <Time value={health.retry_at} /> },
                { label: "Last error", kind: "main", cell: ({ health }) => <Code value={health.last_error} /> },
              ]}
            />
          )
        }
      </Async>
      <Pager next={loaded.data?.next_cursor} />
    </Card>
  );
}

function ScheduleStatus({ schedule }: { schedule: Schedule }) {
  if (schedule.suspended) return <Badge tone="warning">Suspended</Badge>;
  return schedule.last_error ? <Badge tone="error">Failing</Badge> : <Badge tone="ok">Active</Badge>;
}

export function Schedules({ topic }: { topic: string }) {
  const { cursor } = useRoute().query;
  const loaded = usePolling([topic, cursor], () => api.listSchedules(topic, cursor), interval.slow);
  const recurrence = ({ cron, zone, interval }: Schedule) =>
    cron ? <Code value={`${cron} (${zone ?? "UTC"})`} /> : `Every ${exactDuration(interval ?? 0)}`;
  return (
    <Card title="Schedules">
      <Async of={loaded}>
        {({ schedules }) =>
          schedules.length === 0 ? (
            <Empty icon="clock" title="No schedules">
              <p>A schedule sends a message to this topic at recurring times.</p>
              <Command text="spillway help schedule" />
            </Empty>
          ) : (
            <Table
              label="Schedules"
              rows={schedules}
              rowKey={(schedule) => schedule.name}
              columns={[
                { label: "Name", cell: (schedule) => <strong>{schedule.name}</strong> },
                { label: "Status", cell: (schedule) => <ScheduleStatus schedule={schedule} /> },
                { label: "Recurrence", cell: recurrence },
                { label: "Next", cell: (schedule) => <Time value={schedule.next_at} /> },
                { label: "Last", cell: (schedule) => <Time value={schedule.last_at} /> },
                can("peek", topic) && { label: "Body", kind: "clip", cell: ({ message = {} }) => <BodyPreview message={message} /> },
                schedules.some((schedule) => schedule.last_error) && {
                  label: "Last error",
                  kind: "main",
                  cell: (schedule) => <Code value={schedule.last_error} />,
                },
              ]}
            />
          )
        }
      </Async>
      <Pager next={loaded.data?.next_cursor} />
    </Card>
  );
}

export function ReaderGroups({ topic }: { topic: string }) {
  const { cursor } = useRoute().query;
  async function load() {
    const page = await api.listReaderGroups(topic, cursor);
    return { ...page, groups: await Promise.all(page.groups.map((group) => api.getReaderGroup(topic, group.name))) };
  }
  const loaded = usePolling([topic, cursor], load, interval.slow);
  return (
    <Card title="Reader groups">
      <Async of={loaded}>
        {({ groups }) =>
          groups.length === 0 ? (
            <Empty title="No reader groups">
              <p>The members of a reader group share the segments of a topic, and read them as a log.</p>
              <Command text={command("read", [topic], { group: "NAME" })} />
            </Empty>
          ) : (
            <Table
              label="Reader groups"
              rows={groups}
              rowKey={(group) => group.name}
              columns={[
                { label: "Name", cell: (group) => <strong>{group.name}</strong> },
                {
                  label: "Members",
                  kind: "main",
                  cell: ({ members }) =>
                    members.length === 0 ? (
                      <None />
                    ) : (
                      members.map((member) => (
                        <p>
                          <Code value={member.member} /> holds {plural(member.segments, "segment")}, seen <Time value={member.seen_at} />
                          {member.expired && " (lease expired)"}
                        </p>
                      ))
                    ),
                },
                { label: "Unfinished segments", kind: "number", cell: (group) => `${group.segments.length}${group.partial ? "+" : ""}` },
                {
                  label: "Lag",
                  kind: "number",
                  hint: "Messages after the group's checkpoints",
                  cell: (group) => <Count value={group.lag} />,
                },
              ]}
            />
          )
        }
      </Async>
      <Pager next={loaded.data?.next_cursor} />
    </Card>
  );
}
