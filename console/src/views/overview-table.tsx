// The table of subscriptions that the overview and the topic view share.
import type { OverviewRow } from "../api/types";
import { compact, count, duration, plural } from "../lib/format";
import { trackRow } from "../lib/history";
import { jobQueueHref, subscriptionHref, topicHref } from "../lib/router";
import { can } from "../lib/session";
import { endpointOf } from "../lib/sns";
import { Badge } from "../ui/controls";
import { PerSecond, Sparkline } from "../ui/stats";
import { type Sorting, Table } from "../ui/table";
import { Count, None, Text } from "../ui/text";
import { isHarm, ProblemBadge } from "./diagnosis";
import { JobQueueBadge, timeLeft } from "./job-queue-state";

/** A row that is older than this many seconds shows its age. */
const staleAfter = 30;

function hrefOf({ topic, subscription, job_queue }: OverviewRow, tab?: string): string {
  if (job_queue) return jobQueueHref(topic, tab);
  return subscription ? subscriptionHref(topic, subscription, tab) : topicHref(topic);
}

function JobsLeft({ row: { job_queue, time_left, in_flight } }: { row: OverviewRow }) {
  const parts = [
    job_queue?.jobs && plural(job_queue.jobs, "job"),
    job_queue?.not_sent && `${count(job_queue.not_sent)} not sent`,
    time_left && `about ${timeLeft(time_left, in_flight)} left`,
  ].filter(Boolean);
  return parts.length > 0 && <p class="hint">{parts.join(", ")}</p>;
}

function Name({ row, withinTopic }: { row: OverviewRow; withinTopic?: boolean }) {
  const { topic, subscription, job_queue: jobs } = row;
  const queue = row.queue || Boolean(jobs);
  const cause = row.error?.message ?? row.problems?.find(isHarm)?.cause;
  return (
    <>
      <div class="name">
        {!queue && !withinTopic && (
          <a class={subscription && "parent"} href={topicHref(topic)}>
            {topic}
          </a>
        )}
        {subscription && !queue && !withinTopic && <span class="faint"> / </span>}
        {subscription && (
          <a href={hrefOf(row)}>
            <Text value={queue ? topic : (endpointOf(row.sns) ?? subscription)} />
          </a>
        )}
        {row.queue && <span class="tag">SQS queue</span>}
        {jobs && <span class="tag">{jobs.backfill ? "Backfill" : "Job queue"}</span>}
        {row.link && <span class="tag">Link</span>}
        {row.sns && <span class="tag">SNS</span>}
        {row.sns_topic && !subscription && <span class="tag">SNS topic</span>}
        {!subscription && <span class="hint">{compact(row.stored)} stored</span>}
      </div>
      {jobs && <JobsLeft row={row} />}
      {cause && (
        <p class="cause">
          <Text value={cause} />
        </p>
      )}
      {row.age > staleAfter && <p class="hint">Checked {duration(row.age)} ago</p>}
    </>
  );
}

function Status({ row }: { row: OverviewRow }) {
  if (row.error) return <Badge tone="error">Check failed</Badge>;
  if (!row.subscription && !row.problems?.length) return <Badge>{row.paused ? "Paused" : "No subscription"}</Badge>;
  // The state of a backfill or of a sealed job queue says more than "Healthy".
  const state = row.job_queue && row.job_queue.state !== "open" && <JobQueueBadge {...row.job_queue} failed={row.dead_letters} />;
  if (!row.problems?.length && !state) return row.paused ? <Badge>Paused</Badge> : <Badge tone="ok">Healthy</Badge>;
  const { problems = [] } = row;
  // A topic has a problem for each of its schedules and reader groups. The first of a code is the worst.
  const distinct = problems.filter((problem, i, all) => all.findIndex(({ code }) => code === problem.code) === i);
  return (
    <a class="badges" href={hrefOf(row)} title={problems.map((problem) => problem.cause).join("\n")}>
      {state}
      {distinct.map((problem) => (
        <ProblemBadge problem={problem} inFlight={row.in_flight} />
      ))}
    </a>
  );
}

function DeadLetterCount({ row }: { row: OverviewRow }) {
  const value = <Count value={row.dead_letters} atMost={row.dead_letters_is_upper_bound} />;
  if (!row.dead_letters || !row.subscription) return value;
  return (
    <>
      {can("listDeadLetters", row.dead_letter_topic ?? row.topic) ? (
        <a class="count-link" href={hrefOf(row, "dead-letters")}>
          {value}
          <span class="visually-hidden"> dead letters</span>
        </a>
      ) : (
        value
      )}
      {!row.job_queue && (
        <p class="hint dead-letter-topic" title={row.dead_letter_topic}>
          in {row.dead_letter_topic}
        </p>
      )}
    </>
  );
}

export function OverviewTable({ rows, sorting, withinTopic }: { rows: OverviewRow[]; sorting?: Sorting; withinTopic?: boolean }) {
  const ofSubscription = (row: OverviewRow, value: number) => (row.subscription ? value : undefined);
  return (
    <Table
      label={withinTopic ? "Subscriptions" : "Topics and queues"}
      rows={rows}
      sorting={sorting}
      rowKey={(row) => `${row.topic}/${row.subscription}`}
      columns={[
        { label: "Name", sort: "name", ascending: true, kind: "main", cell: (row) => <Name row={row} withinTopic={withinTopic} /> },
        { label: "Status", sort: "harm", cell: (row) => <Status row={row} /> },
        !withinTopic && { label: "Produced", sort: "produce_rate", kind: "number", cell: (row) => <PerSecond value={row.produce_rate} /> },
        {
          label: "Finished",
          sort: "finish_rate",
          kind: "number",
          cell: (row) => <PerSecond value={row.subscription ? row.finish_rate : undefined} />,
        },
        {
          label: "Backlog",
          kind: "optional",
          hint: "Ready messages since this page was opened",
          cell: (row) => row.subscription && <Sparkline values={trackRow(row, "ready")} />,
        },
        {
          label: "Ready",
          sort: "ready",
          kind: "number",
          cell: (row) => <Count value={ofSubscription(row, row.ready)} atMost={row.ready_is_upper_bound} />,
        },
        { label: "In flight", sort: "in_flight", kind: "number", cell: (row) => <Count value={ofSubscription(row, row.in_flight)} /> },
        {
          label: "Waiting",
          sort: "delayed",
          kind: "number",
          hint: "Failed messages that wait for a retry",
          cell: (row) => <Count value={ofSubscription(row, row.delayed)} />,
        },
        !withinTopic && {
          label: "Delayed",
          sort: "topic_delayed",
          kind: "number",
          hint: "Messages of the topic that are not visible yet",
          cell: (row) => <Count value={row.topic_delayed} more={row.topic_delayed_more} />,
        },
        {
          label: "Dead letters",
          sort: "dead_letters",
          kind: "number",
          hint: "The subscription's dead letters that are not redriven or discarded yet",
          cell: (row) => <DeadLetterCount row={row} />,
        },
        {
          label: "Oldest",
          sort: "oldest_age",
          kind: "number",
          cell: (row) => (row.oldest_age === undefined ? <None /> : duration(Math.ceil(row.oldest_age))),
        },
      ]}
    />
  );
}
