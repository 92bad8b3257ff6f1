// The panel that shows one job of a job queue: its state, its progress and its result.
import { CancelJobButton, RetryJobButton } from "../actions/jobs";
import * as api from "../api/routes";
import type { JobQueue, JobResult } from "../api/types";
import { interval, usePolling } from "../lib/polling";
import { jobQueueHref } from "../lib/router";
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
  finished: ["Ended", "neutral"],
};

function JobBadge({ job: { state, phase, detail } }: { job: JobResult }) {
  // Without a detail, a finished job has succeeded and has no result.
  const [label, tone] = states[state === "finished" && !detail ? "succeeded" : (phase ?? state)] ?? ["Pending", "neutral"];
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
                  <a class="button small" href={jobQueueHref(queue.name, job.job_id ? "messages" : "delayed", { id: job.job_id ?? id })}>
                    Show body
                  </a>
                )}
                {job.state === "pending" && <CancelJobButton queue={queue.name} id={id} />}
                {job.state === "dead_lettered" && queue.state === "open" && <RetryJobButton queue={queue.name} id={id} />}
              </div>
            </div>
            <Facts
              facts={{
                Key: <Key of={job} />,
                Attempts: job.attempts,
                Due: job.due_at && <Time value={job.due_at} />,
                Progress: job.progress !== undefined && job.state !== "succeeded" && job.state !== "finished" && (
                  <ReportedProgress value={job.progress} />
                ),
                "Last failure": job.reason && <Code value={job.reason} />,
                Result: job.state === "finished" && <Text value={job.detail ?? "None"} />,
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

function Result({ queue, topic, id }: { queue: JobQueue; topic: string; id: string }) {
  const query = { topic: queue.name, subscription: queue.subscription, body_bytes: shownBodyBytes };
  const loaded = usePolling([topic, id], () => api.getResult(topic, id, query), interval.never);
  return (
    <Async of={loaded}>
      {({ result }) =>
        result ? <MessageBody label="Result" topic={topic} message={result} /> : <p class="muted">The result is no longer stored.</p>
      }
    </Async>
  );
}
