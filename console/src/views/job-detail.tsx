// The panel that shows one job of a job queue: its state, its progress and its result.
import { CancelJobButton, RetryJobButton } from "../actions/jobs";
import * as api from "../api/routes";
import type { JobQueue, JobResult } from "../api/types";
import { interval, usePolling } from "../lib/polling";
import { jobQueueHref, topicHref } from "../lib/router";
import { can } from "../lib/session";
import { Badge, type Tone } from "../ui/controls";
import { Async, Empty, Facts } from "../ui/layout";
import { Panel } from "../ui/panel";
import { Code, Key, None, Text, Time } from "../ui/text";
import { MessageBody, shownBodyBytes } from "./message-body";

/** The states of a job, and the phases of a pending one. */
const states: Record<string, [string, Tone]> = {
  delayed: ["Delayed", "neutral"],
  queued: ["Queued", "neutral"],
  running: ["Running", "info"],
  retrying: ["Waiting for a retry", "warning"],
  succeeded: ["Succeeded", "ok"],
  dead_lettered: ["Failed", "error"],
  cancelled: ["Cancelled", "neutral"],
  removed: ["Removed", "warning"],
};

const removalReasons: Record<string, string> = { purged: "Purged", skipped: "Skipped by a seek", expired: "Expired" };

function JobBadge({ job: { state, phase } }: { job: JobResult }) {
  const [label, tone] = states[phase ?? state] ?? ["Pending", "neutral"];
  return <Badge tone={tone}>{label}</Badge>;
}

/** Shows what a handler has reported. A field `percent` also gets a bar. */
export function ReportedProgress({ value }: { value: unknown }) {
  if (value === undefined) return <None />;
  const { percent } = value as { percent?: unknown };
  return (
    <>
      {typeof percent === "number" && <progress aria-label="Progress of the job" value={percent} max={100} />}
      <Code value={JSON.stringify(value)} />
    </>
  );
}

export function JobDetail({ queue, id }: { queue: JobQueue; id: string }) {
  const loaded = usePolling([queue.name, id], () => api.getJob(queue.name, id));
  const missing = (
    <Empty icon="search" title="No such job">
      <p>The ID belongs to another queue, or its job has ended too long ago.</p>
    </Empty>
  );
  return (
    <Panel label="Job" id={id} arrived={loaded.data !== undefined}>
      <Async of={loaded} missing={missing}>
        {(job) => (
          <div class="card-body stack">
            <div class="row spread">
              <JobBadge job={job} />
              <div class="row">
                {can("getMessage", queue.name) && (
                  <a
                    class="button small"
                    href={jobQueueHref(queue.name, job.message_id ? "messages" : "delayed", { id: job.message_id ?? id })}
                  >
                    Show body
                  </a>
                )}
                {job.dead_letter && <DeadLetterLink queue={queue} letter={job.dead_letter} />}
                {job.state === "pending" && <CancelJobButton queue={queue.name} id={id} />}
                {job.state === "dead_lettered" && queue.state === "open" && <RetryJobButton queue={queue.name} id={id} />}
              </div>
            </div>
            <Facts
              facts={{
                Key: <Key of={job} />,
                Attempts: job.attempts,
                Submitted: job.submitted_at && <Time value={job.submitted_at} absolute />,
                Started: job.started_at && <Time value={job.started_at} absolute />,
                Ended: job.ended_at && <Time value={job.ended_at} absolute />,
                Due: job.due_at && <Time value={job.due_at} />,
                Progress: job.progress !== undefined && job.state !== "succeeded" && <ReportedProgress value={job.progress} />,
                "Last failure": job.state !== "removed" && job.reason && <Code value={job.reason} />,
                Reason: job.state === "removed" && <Text value={removalReasons[job.reason ?? ""] ?? job.detail ?? "Unknown"} />,
              }}
            />
            {job.state === "succeeded" && queue.result_topic && can("getResult", queue.result_topic) && (
              <Result queue={queue} topic={queue.result_topic} id={id} />
            )}
          </div>
        )}
      </Async>
    </Panel>
  );
}

/** The tab of a retried backfill lists only the failures of its latest retry. */
function DeadLetterLink({ queue, letter: { topic, id } }: { queue: JobQueue; letter: NonNullable<JobResult["dead_letter"]> }) {
  if (!can("getMessage", topic)) return null;
  const isListed = topic === (queue.failures?.topic ?? queue.dead_letter_topic);
  return (
    <a class="button small" href={isListed ? jobQueueHref(queue.name, "dead-letters", { id }) : topicHref(topic, "messages", { id })}>
      Show dead letter
    </a>
  );
}

function Result({ queue, topic, id }: { queue: JobQueue; topic: string; id: string }) {
  const query = { topic: queue.name, subscription: queue.subscription, body_bytes: shownBodyBytes };
  const loaded = usePolling([topic, id], () => api.getResult(topic, id, query), interval.never);
  return (
    <Async of={loaded}>
      {({ result, detail }) =>
        result ? (
          <MessageBody label="Result" topic={topic} message={result} />
        ) : (
          <p class="muted">{detail ? "The result is no longer stored." : "The job has no result."}</p>
        )
      }
    </Async>
  );
}
