// Explains why a subscription does not deliver its messages.
import { PauseButton } from "../actions/delivery";
import { DismissButton, DismissGroupLossButton } from "../actions/dismiss";
import { PendingButtons } from "../actions/pending";
import type { Notice, PendingMessage, Problem, Subscription } from "../api/types";
import { duration, now } from "../lib/format";
import { subscriptionHref, topicHref } from "../lib/router";
import { can } from "../lib/session";
import { useTopic } from "../lib/topics";
import { Badge, Command } from "../ui/controls";
import { Callout, Card, Facts } from "../ui/layout";
import { Code, Key, Text, Time } from "../ui/text";

const titles: Record<string, string> = {
  paused: "Paused",
  no_consumer: "No consumer",
  in_flight_limit: "In-flight limit",
  key_blocked: "Key blocked",
  backoff: "In backoff",
  dead_letter_unusable: "Cannot dead-letter",
  result_topic_unusable: "Cannot store results",
  completion_topic_unusable: "Cannot announce the end",
  trigger_failing: "Trigger failing",
  jobs_timing_out: "Jobs timing out",
  unreadable: "Unreadable data",
  retention: "Expiring unread",
  wrong_clock: "Wrong clock",
  dropped: "Messages lost",
  cursor_ahead: "Cursor ahead",
  dead_letters: "Dead letters",
  backfill_interrupted: "Backfill interrupted",
  falling_behind: "Falling behind",
  retention_held: "Retention held back",
  retention_kept: "Retention not lowered",
  key_held: "Key held",
  job_interrupted: "Job interrupted",
  message_held: "Message held",
  handler_overdue: "Handler overdue",
  rate_limited: "Rate limited",
  backlog_full: "Backlog full",
  backlog_nearly_full: "Backlog nearly full",
  group_behind: "Reader group behind",
  group_dropped: "Reader group lost messages",
  schedule_failing: "Schedule failing",
  consumer_silent: "Silent consumer",
  unconfirmed: "Unconfirmed",
  outbox_unavailable: "Outbox unavailable",
  outbox_stopped: "Outbox stopped",
  backup_behind: "Backup behind",
  backup_foreign: "Nothing backed up",
  backup_conflict: "Backup conflict",
  backup_incomplete: "Backup incomplete",
  backup_cleanup_failing: "Backup not cleaned up",
  disk_full: "Disk full",
  disk_nearly_full: "Disk nearly full",
  failover_loss: "Lost in a failover",
  reload_failed: "Reload failed",
  work_overdue: "Overdue background work",
  deliveries_held: "Deliveries held back",
  gate_closed: "Deletion gate closed",
  gate_waiting: "Deletion gate waiting",
  outbox_stalled: "Outbox stalled",
  outbox_rejected: "Rejected outbox rows",
  outbox_repeats: "Possible repeats",
  outbox_outdated: "Older outbox SQL",
};

/** A newer server may report codes that have no title here. */
function titleOf(problem: Problem, inFlight = 0) {
  if (problem.holds_dead_letters) return "Holds dead letters";
  if (problem.code === "backoff" && isHarm(problem)) return "Deliveries failing";
  if (problem.code === "no_consumer" && inFlight > 0) return "No free consumer";
  return titles[problem.code] ?? problem.code.replaceAll("_", " ");
}

/** Whether messages are lost or late. Other problems only explain why messages wait, and the server lists them last. */
export const isHarm = (problem: Problem) => problem.severity === "error" || problem.severity === "warning";

const toneOf = (problem: Problem) => (isHarm(problem) ? problem.severity : "neutral");

export function ProblemBadge({ problem, inFlight }: { problem: Problem; inFlight?: number }) {
  return <Badge tone={toneOf(problem)}>{titleOf(problem, inFlight)}</Badge>;
}

export function Diagnosis({ subscription }: { subscription: Subscription }) {
  const { problems = [], oldest, ready, in_flight, delayed } = subscription.status;
  const oldestIsShown = problems.some((problem) => problem.message?.id === oldest?.id);
  const isEmpty = ready + in_flight + delayed === 0;
  // An SNS subscription always starts at the latest message.
  const startedLate = !subscription.sns && (subscription.config.start ?? "earliest") !== "earliest";
  return (
    <>
      <section class="stack" aria-label="Diagnosis">
        {problems.length === 0 && (
          <Callout tone="ok">
            <p>
              <strong>No problems found.</strong>{" "}
              {isEmpty &&
                !startedLate &&
                !subscription.status.dropped_unread &&
                !subscription.status.trigger?.dropped &&
                "All messages are finished."}
            </p>
          </Callout>
        )}
        {isEmpty && startedLate && <LateStart subscription={subscription} />}
        {problems.map((problem) => (
          <ProblemCallout subscription={subscription} problem={problem} />
        ))}
        <Notices notices={subscription.status.notices} />
      </section>
      {oldest && !oldestIsShown && (
        <Card title="Oldest unfinished message">
          <div class="card-body">
            <MessageFacts subscription={subscription} message={oldest} />
          </div>
        </Card>
      )}
    </>
  );
}

/** Explains an empty backlog. The command is a dry run, because the seek also repeats finished messages. */
function LateStart({ subscription: { topic, name, config, created_at } }: { subscription: Subscription }) {
  const names = [topic, name].some((word) => word.startsWith("-")) ? `-- ${topic} ${name}` : `${topic} ${name}`;
  return (
    <Callout tone="info">
      <p>
        This subscription started at <Time value={config.start === "latest" ? created_at : String(config.start)} absolute />. Messages sent
        before the start were not delivered, unless a seek has replayed them. To preview a replay:
      </p>
      <Command text={`spillway subscription seek --to earliest --dry-run ${names}`} />
    </Callout>
  );
}

/** Lists the attributes of an SQS queue or an SNS topic that have no effect. */
export function Notices({ notices = [] }: { notices?: Notice[] }) {
  return (
    <>
      {notices.map((notice) => (
        <Callout tone="info">
          <p>
            <strong>Notice:</strong> <Text value={notice.message} />
          </p>
        </Callout>
      ))}
    </>
  );
}

/** The problems of the server and of a topic have no subscription. */
export function ProblemCallout({ subscription, topic, problem }: { subscription?: Subscription; topic?: string; problem: Problem }) {
  return (
    <Callout tone={toneOf(problem)} icon={isHarm(problem) ? undefined : "clock"}>
      <div class="row">
        <h2>{titleOf(problem, subscription?.status.in_flight)}</h2>
        {problem.since && (
          <span class="muted">
            began <Time value={problem.since} />
          </span>
        )}
      </div>
      <p>
        <Text value={problem.cause} />
      </p>
      {problem.detail && (
        <div class="inset">
          <Facts
            inline
            facts={{ [problem.code === "dead_letters" ? "Most common reason" : "Last error"]: <Code value={problem.detail} /> }}
          />
        </div>
      )}
      {subscription && problem.message && (
        <div class="inset">
          <MessageFacts subscription={subscription} message={problem.message} />
        </div>
      )}
      <p>
        <strong>{isHarm(problem) ? "What to do:" : "If this is unexpected:"}</strong> <Text value={problem.action} />
      </p>
      <div class="row">
        {problem.command && <Command text={problem.command} />}
        {subscription && <ProblemActions subscription={subscription} problem={problem} />}
        {topic && problem.group && problem.code === "group_dropped" && <DismissGroupLossButton topic={topic} group={problem.group} />}
      </div>
    </Callout>
  );
}

function ProblemActions({ subscription, problem }: { subscription: Subscription; problem: Problem }) {
  const { topic, name, paused, status } = subscription;
  const deadLetterTopic = subscription.config.dead_letter_topic || subscription.sns?.dead_letter_queue;
  return (
    <>
      {problem.code === "paused" && paused && <PauseButton topic={topic} subscription={name} paused label="Resume deliveries" />}
      {problem.code === "paused" && status.topic_paused && <ResumeTopic name={topic} />}
      {problem.code === "dead_letters" && problem.command && deadLetterTopic && can("listDeadLetters", deadLetterTopic) && (
        <a href={subscriptionHref(topic, name, "dead-letters")}>Inspect the failed messages</a>
      )}
      {(problem.code === "dropped" || problem.code === "dead_letters") && <DismissButton subscription={subscription} code={problem.code} />}
      {problem.code === "cursor_ahead" && problem.severity === "warning" && (
        <DismissButton subscription={subscription} code={problem.code} />
      )}
    </>
  );
}

/** Rights on a link do not permit resuming its topic. */
function ResumeTopic({ name }: { name: string }) {
  const topic = useTopic(name).data;
  return topic && can("resumeTopic", topic.link?.target ?? name) && <PauseButton topic={name} paused label="Resume topic" />;
}

function MessageFacts({ subscription, message }: { subscription: Subscription; message: PendingMessage }) {
  const facts = {
    Message: <MessageLink topic={subscription.topic} id={message.id} />,
    Key: can("getMessage", subscription.topic) && <Key of={message} />,
    State: <PendingBadge message={message} subscription={subscription} />,
    "In flight for": timeInFlight(message),
    Consumer: message.consumer && <Code value={message.consumer} />,
    Attempts: message.attempts,
    "Next attempt": message.state !== "ready" && <NextAttempt message={message} />,
    "Last failure": message.reason && <Code value={message.reason} />,
  };
  return (
    <div class="row spread">
      <Facts inline facts={facts} />
      <div class="row">
        <PendingButtons subscription={subscription} message={message} />
      </div>
    </div>
  );
}

export function MessageLink({ topic, id }: { topic: string; id: string }) {
  if (!can("getMessage", topic)) return <Code value={id} />;
  return (
    <a class="id" href={topicHref(topic, "messages", { id })}>
      {id}
    </a>
  );
}

/** Whether a failed message can be claimed again. The API still lists it as waiting, but counts it as ready. */
function readyAgain({ attempts, next_attempt_at: at }: PendingMessage, { config }: Subscription) {
  return at !== undefined && Date.parse(at) <= now() && attempts < (config.max_deliveries || Infinity);
}

export function PendingBadge({ message, subscription }: { message: PendingMessage; subscription?: Subscription }) {
  const { state } = message;
  if (state === "ready" || (subscription && readyAgain(message, subscription))) return <Badge>Ready</Badge>;
  if (message.overdue) return <Badge tone="warning">Overdue</Badge>;
  if (message.behind) {
    return (
      <>
        <Badge>Not started</Badge>
        <span class="muted">
          {" "}
          behind <Code value={message.behind} />{" "}
        </span>
      </>
    );
  }
  return state === "in_flight" ? <Badge tone="info">In flight</Badge> : <Badge tone="warning">Waiting</Badge>;
}

/** The time continues when a claim is extended, or released and claimed again. */
export const timeInFlight = ({ in_flight_for: seconds }: PendingMessage) => (seconds ? duration(Math.ceil(seconds)) : undefined);

/** With deadline, the claim is that of an asynchronous job. */
export function NextAttempt({ message, deadline }: { message: PendingMessage; deadline?: boolean }) {
  const inFlight = message.state === "in_flight";
  const at = inFlight ? message.claim_expires_at : message.next_attempt_at;
  if (!at || Date.parse(at) <= now()) return <>due now</>;
  return (
    <>
      {inFlight && (deadline ? "times out " : "claim ends ")}
      <Time value={at} />
    </>
  );
}
