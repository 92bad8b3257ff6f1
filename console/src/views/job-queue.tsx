// The view of a job queue or backfill, which stands for its four topics and its subscription.
import { PauseButton, PurgeButton } from "../actions/delivery";
import { SendButton } from "../actions/messages";
import * as api from "../api/routes";
import type { JobQueue, Problem, Subscription } from "../api/types";
import { usePolling } from "../lib/polling";
import { jobQueueHref, topicHref } from "../lib/router";
import { can } from "../lib/session";
import { hiddenName } from "../lib/topics";
import { Badge } from "../ui/controls";
import { Async, Card, Empty, PageHeader } from "../ui/layout";
import { WithPanel } from "../ui/panel";
import { Consumers } from "./consumers";
import { canUseDeadLetters, DeadLetters } from "./dead-letters";
import { isHarm, ProblemCallout } from "./diagnosis";
import { JobDetail } from "./job-detail";
import { JobCounts, JobQueueBadge, RetryAdvice } from "./job-queue-state";
import { DelayedMessages, Messages } from "./messages";
import { PendingJobs } from "./pending";
import { SubscriptionSettings } from "./settings";
import { type Tab, Tabs } from "./tabs";

interface Props {
  queue: JobQueue;
  /** The subscription that runs the jobs. It may have been deleted, or be hidden from the caller. */
  workers?: Subscription;
}

async function load(name: string): Promise<Props> {
  const queue = await api.getJobQueue(name);
  if (queue.state === "subscription_deleted" || queue.state === "removing" || !can("getSubscription", name)) return { queue };
  return { queue, workers: await api.getSubscription(name, queue.subscription) };
}

function tabs({ queue, workers }: Props): Tab[] {
  const { name, result_topic: results = hiddenName, failures } = queue;
  const dead = failures?.topic ?? queue.dead_letter_topic ?? hiddenName;
  return [
    { path: "", label: "Status", content: <Status queue={queue} workers={workers} /> },
    { path: "messages", label: "Jobs", permitted: can("peek", name), content: <Messages topic={name} title="Stored jobs" /> },
    ...(queue.backfill
      ? []
      : [{ path: "delayed", label: "Delayed", permitted: can("listDelayed", name), content: <DelayedMessages topic={name} /> }]),
    {
      path: "results",
      label: "Results",
      permitted: can("peek", results),
      content: <Messages topic={results} title={`Results in ${results}`} />,
    },
    {
      path: "dead-letters",
      label: "Failures",
      permitted: canUseDeadLetters(dead),
      content: <Failures queue={queue} workers={workers} topic={dead} />,
    },
    {
      path: "settings",
      label: "Settings",
      permitted: Boolean(workers),
      content: workers && <SubscriptionSettings subscription={workers} withTopic />,
    },
  ];
}

export function JobQueueView({ name, tab }: { name: string; tab?: string }) {
  const loaded = usePolling([name], () => load(name));
  const { queue, workers } = (loaded.error?.status !== 404 && loaded.data) || {};
  const active = queue && ["open", "sending", "running"].includes(queue.state);
  const badges = (
    <>
      <span class="tag">{queue?.backfill ? "Backfill" : "Job queue"}</span>
      {queue && <JobQueueBadge state={queue.state} retried={Boolean(queue.retries)} failed={queue.failures?.jobs} />}
      {queue?.paused && <Badge>Paused</Badge>}
    </>
  );
  return (
    <>
      <PageHeader title={name} parents={[["Overview", "#/"]]} badges={badges}>
        {queue && can("getTopic", name) && (
          <a class="button quiet" href={topicHref(name)}>
            View as topic
          </a>
        )}
        {workers && active && <PauseButton topic={name} subscription={workers.name} paused={workers.paused} />}
        {workers && active && !queue.backfill && <PurgeButton topic={name} subscription={workers.name} />}
        {queue?.state === "open" && <SendButton topic={name} />}
      </PageHeader>
      <Async of={loaded}>{(data) => <Tabs tabs={tabs(data)} current={tab} href={(path) => jobQueueHref(name, path)} />}</Async>
    </>
  );
}

function Status({ queue, workers }: Props) {
  const { problems = [] } = queue;
  const explain = (problem: Problem) => <ProblemCallout subscription={workers} problem={problem} />;
  // What only explains why jobs wait comes after the running ones.
  return (
    <>
      <JobCounts queue={queue} />
      {problems.some(isHarm) && (
        <section class="stack" aria-label="Diagnosis">
          {problems.filter(isHarm).map(explain)}
        </section>
      )}
      <WithPanel panel={(id) => <JobDetail key={id} queue={queue} id={id} />}>
        {workers && can("listPending", queue.name) && <PendingJobs queue={queue} subscription={workers} />}
      </WithPanel>
      {problems.filter((problem) => !isHarm(problem)).map(explain)}
      {workers && !queue.ended_at && <Consumers title="Workers" status={workers.status} />}
    </>
  );
}

/** After a retry of a backfill, the failures that remain are those of the retry. */
function Failures({ queue, workers, topic }: Props & { topic: string }) {
  const source = { topic: queue.failures?.source_topic ?? queue.name, name: queue.subscription, config: workers?.config };
  if (!queue.backfill) return <DeadLetters topic={topic} source={source} />;
  if (queue.failures?.jobs === 0) {
    return (
      <Card title="Failures">
        <Empty icon="ok" title={queue.dead_lettered > 0 ? "No failure remains" : "No job has failed"}>
          {queue.retries && <p>The failed jobs were retried as {queue.retries.map((retry) => retry.name).join(", and then as ")}.</p>}
        </Empty>
      </Card>
    );
  }
  return (
    <DeadLetters topic={topic} source={source} instead={<RetryAdvice queue={queue} hasTrigger={Boolean(workers?.status.trigger)} />} />
  );
}
