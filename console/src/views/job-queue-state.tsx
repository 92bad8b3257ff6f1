// Says how a job queue or backfill is doing. The server computes all figures, so they are those of the command line.
import type { JobQueue } from "../api/types";
import { count, duration, plural } from "../lib/format";
import { jobQueueHref } from "../lib/router";
import { can } from "../lib/session";
import { command } from "../lib/shell";
import { Badge, Command, type Tone } from "../ui/controls";
import { Callout, Card } from "../ui/layout";
import { Stat } from "../ui/stats";
import { Count, None, Time } from "../ui/text";

const states: Record<string, [label: string, tone: Tone, meaning?: string]> = {
  open: ["Open", "ok"],
  sending: ["Sending", "info", "The jobs are not all sent. If the command that sends them has stopped, run it again."],
  running: ["Running", "info"],
  finished: ["Finished", "ok"],
  cancelling: ["Cancelling", "warning", "The backfill is being cancelled."],
  cancelled: ["Cancelled", "neutral", "The backfill was cancelled. Its remaining jobs did not run, and count as cancelled."],
  removing: ["Removing", "warning", "The backfill is being removed."],
  subscription_deleted: ["Subscription deleted", "error", "It is no longer known which jobs have finished."],
};

interface BadgeProps {
  state: string;
  retried?: boolean;
  /** The number of failures that remain. */
  failed?: number;
}

export function JobQueueBadge({ state, retried, failed }: BadgeProps) {
  const [label, tone] = states[state] ?? [state, "neutral"];
  return (
    <>
      {state === "finished" && failed ? <Badge tone="warning">Finished with failures</Badge> : <Badge tone={tone}>{label}</Badge>}
      {retried && <Badge>Retried</Badge>}
    </>
  );
}

/** The server estimates the time once a few jobs have finished. */
export function timeLeft(seconds: number | undefined, running: number): string {
  if (seconds === undefined) return running > 0 ? "Measuring" : "Unknown";
  return duration(seconds < 60 ? Math.ceil(seconds) : Math.round(seconds / 60) * 60);
}

const ended = ({ succeeded, dead_lettered, cancelled = 0, removed }: JobQueue) => succeeded + dead_lettered + cancelled + removed;

export function JobCounts({ queue }: { queue: JobQueue }) {
  const { name, failures, dead_lettered, finish_rate } = queue;
  const remaining = failures?.jobs ?? dead_lettered;
  const left = timeLeft(queue.time_left, queue.running);
  const failuresNote = remaining > 0 && <a href={jobQueueHref(name, "dead-letters")}>Show failures</a>;
  const resultsNote = queue.succeeded > 0 && can("peek", queue.result_topic ?? "") && (
    <a href={jobQueueHref(name, "results")}>Show results</a>
  );
  return (
    <>
      <dl class="stats">
        <Stat label="Waiting" note={queue.not_sent > 0 && `and ${count(queue.not_sent)} not sent`}>
          <Count value={queue.waiting} more={queue.waiting_more} />
        </Stat>
        <Stat label="Running">
          <Count value={queue.running} />
        </Stat>
        <Stat label="Succeeded" note={resultsNote}>
          <Count value={queue.succeeded} />
        </Stat>
        <Stat
          label="Failed"
          tone={queue.problems?.some(({ code }) => code === "dead_letters") ? "error" : undefined}
          note={failuresNote || (dead_lettered > 0 && "None remains")}
        >
          <Count value={dead_lettered} />
        </Stat>
        <Stat label="Cancelled" note={queue.removed > 0 && `and ${count(queue.removed)} removed`}>
          <Count value={queue.cancelled ?? 0} />
        </Stat>
        <Stat label="Time left" note={finish_rate ? `at ${throughput(finish_rate)}` : undefined}>
          {queue.waiting + queue.running === 0 ? <None /> : queue.time_left === undefined ? <small>{left}</small> : left}
        </Stat>
      </dl>
      {queue.state !== "open" && <Course queue={queue} />}
    </>
  );
}

/** Slow jobs would round to nothing in a second. */
function throughput(perSecond: number): string {
  const [unit, seconds] = perSecond >= 10 ? ["a second", 1] : perSecond * 60 >= 10 ? ["a minute", 60] : ["an hour", 3600];
  return `${plural(Math.round(perSecond * seconds), "job")} ${unit}`;
}

/** The progress of a queue whose number of jobs is known. */
function Course({ queue }: { queue: JobQueue }) {
  // The jobs that a cancel has ended are no progress.
  const done = queue.state.startsWith("cancel") ? queue.succeeded + queue.dead_lettered : ended(queue);
  return (
    <Card title="Progress">
      <div class="card-body stack tight">
        <p>
          <strong>
            {count(done)} of {queue.waiting_more && "at least "}
            {plural(queue.jobs, "job")} done.
          </strong>{" "}
          {states[queue.state]?.[2]}{" "}
          {queue.ended_at && (
            <>
              It ended <Time value={queue.ended_at} />.
            </>
          )}
        </p>
        <progress aria-label="Finished jobs" value={done} max={queue.jobs || 1} />
        {queue.retry_of && (
          <p>
            This backfill retries the failures of <a href={jobQueueHref(queue.retry_of)}>{queue.retry_of}</a>.
          </p>
        )}
        {queue.retries?.map((retry) => (
          <p class="row">
            <span>
              Retried as <a href={jobQueueHref(retry.name)}>{retry.name}</a>: {count(retry.succeeded)} of {plural(retry.jobs, "job")}{" "}
              succeeded.
            </span>
            <JobQueueBadge state={retry.state} failed={retry.dead_lettered} />
          </p>
        ))}
      </div>
    </Card>
  );
}

/** Replaces the redrive, because a backfill accepts no further jobs. */
export function RetryAdvice({ queue, hasTrigger }: { queue: JobQueue; hasTrigger: boolean }) {
  const source = queue.retries?.find((retry) => retry.name === queue.failures?.source_topic) ?? queue;
  const hasEnded = source.state === "finished" || source.state === "cancelled";
  return (
    <Callout tone="info">
      {source !== queue && <p>These are the failures of the retry {source.name}.</p>}
      {!hasEnded && <p>When {source.name} has ended, you can retry its failures as a new backfill.</p>}
      {hasEnded && (
        <>
          <p>
            Run them as a new backfill.{" "}
            {hasTrigger
              ? "For a webhook, add its flags again."
              : "Replace COMMAND with that of the first run. If your own workers run the jobs, omit --exec and --result."}
          </p>
          <Command text={command("backfill retry", [source.name], hasTrigger ? {} : { exec: "COMMAND", result: true })} />
        </>
      )}
    </Callout>
  );
}
