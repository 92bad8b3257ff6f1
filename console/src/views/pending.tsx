// The messages or jobs that are in flight or waiting for a retry.
import { CancelJobButton } from "../actions/jobs";
import { PendingButtons } from "../actions/pending";
import * as api from "../api/routes";
import type { JobQueue, PendingMessage, PendingState, Subscription } from "../api/types";
import { usePolling } from "../lib/polling";
import { useRoute, withQuery } from "../lib/router";
import { can } from "../lib/session";
import { Pager, QueryChoices } from "../ui/controls";
import { Async, Card, Empty } from "../ui/layout";
import { OpenForm } from "../ui/panel";
import { Table } from "../ui/table";
import { Code, Key, None, Time } from "../ui/text";
import { MessageLink, NextAttempt, PendingBadge, timeInFlight } from "./diagnosis";
import { ReportedProgress } from "./job-detail";

/** A page may be empty although later ones are not. This many are read before the user has to ask for the next. */
const maxEmptyPages = 4;

function usePending({ topic, name }: Subscription, state?: PendingState) {
  const { cursor } = useRoute().query;
  return usePolling([topic, name, state, cursor], async () => {
    let page = await api.listPending(topic, name, { state, cursor });
    for (let i = 0; i < maxEmptyPages && page.messages.length === 0 && page.next_cursor; i++) {
      page = await api.listPending(topic, name, { state, cursor: page.next_cursor });
    }
    return page;
  });
}

export function Pending({ subscription }: { subscription: Subscription }) {
  const { topic } = subscription;
  const readable = can("getMessage", topic);
  const hasJobs = Boolean(subscription.status.trigger?.jobs);
  const { query } = useRoute();
  const state = query.state === "in_flight" || query.state === "waiting" ? query.state : undefined;
  const loaded = usePending(subscription, state);

  const tools = (
    <>
      {Boolean(loaded.data?.messages.length) && <PendingButtons subscription={subscription} state={state} />}
      <QueryChoices label="State" name="state" options={{ All: "", "In flight": "in_flight", Waiting: "waiting" }} />
    </>
  );
  return (
    <Card title="Pending messages" tools={tools}>
      <Async of={loaded}>
        {({ messages, next_cursor }) => (
          <>
            {messages.length === 0 ? (
              <Empty title={`No messages are ${state ? state.replace("_", " ") : "in flight or waiting for a retry"}`}>
                <p>A message is listed here from its first claim until it is acknowledged.</p>
              </Empty>
            ) : (
              <Table
                label="Pending messages"
                rows={messages}
                rowKey={(message) => message.id}
                columns={[
                  {
                    label: readable ? "ID and key" : "ID",
                    cell: (message) => (
                      <>
                        <MessageLink topic={topic} id={message.id} />
                        {(message.key || message.key_base64) && <Key of={message} />}
                      </>
                    ),
                  },
                  {
                    label: "State and consumer",
                    cell: (message) => (
                      <>
                        <PendingBadge message={message} subscription={subscription} />
                        {message.consumer && <Code value={message.consumer} />}
                      </>
                    ),
                  },
                  messages.some(timeInFlight) && {
                    label: hasJobs ? "Job age" : "In flight for",
                    kind: "number",
                    cell: (message) => timeInFlight(message) ?? <None />,
                  },
                  { label: "Attempts", kind: "number", cell: (message) => message.attempts },
                  { label: "Next attempt", kind: "wrap", cell: (message) => <NextAttempt message={message} deadline={hasJobs} /> },
                  readable && { label: "Last failure", kind: "main", cell: (message) => <Code value={message.reason} /> },
                  can("changePending", topic) && {
                    label: "Actions",
                    kind: "actions",
                    cell: (message) => <PendingButtons subscription={subscription} message={message} />,
                  },
                ]}
              />
            )}
            <Pager next={next_cursor} />
          </>
        )}
      </Async>
    </Card>
  );
}

/** The same list for a job queue. It shows one state at a time, which leaves room for the progress. */
export function PendingJobs({ queue, subscription }: { queue: JobQueue; subscription: Subscription }) {
  const { topic, status } = subscription;
  const { query } = useRoute();
  const running = query.state !== "waiting";
  const state = running ? "in_flight" : "waiting";
  const loaded = usePending(subscription, state);
  const readable = can("getJob", topic);
  // A backfill's retry finds its jobs only by their messages.
  const lookupId = (job: PendingMessage) => (queue.retry_of ? job.id : (job.job_id ?? job.id));
  const detail = query.id ? "optional" : undefined;
  const tools = (
    <>
      {Boolean(loaded.data?.messages.length) && <PendingButtons subscription={subscription} state={state} />}
      <QueryChoices label="State" name="state" options={{ Running: "", "Waiting for a retry": "waiting" }} />
    </>
  );
  const title = running ? "Running jobs" : "Jobs waiting for a retry";
  return (
    <Card title={title} tools={tools}>
      {readable && (
        <div class="filters">
          <OpenForm label="Find a job by its ID" />
        </div>
      )}
      <Async of={loaded}>
        {({ messages, next_cursor }) => (
          <>
            {messages.length === 0 ? (
              <Empty title={running ? "No job is running" : "No job is waiting for a retry"} />
            ) : (
              <Table
                label={title}
                rows={messages}
                rowKey={lookupId}
                selected={query.id}
                columns={[
                  {
                    label: "Job",
                    cell: (job) =>
                      readable ? (
                        <a class="id" href={withQuery({ id: lookupId(job) })}>
                          {job.job_id ?? job.id}
                        </a>
                      ) : (
                        <Code value={job.job_id ?? job.id} />
                      ),
                  },
                  readable && { label: "Key", kind: "short", cell: (job) => <Key of={job} /> },
                  messages.some((job) => job.overdue || job.behind) && { label: "State", cell: (job) => <PendingBadge message={job} /> },
                  running && { label: "Worker", kind: detail ?? "short", cell: (job) => <Code value={job.consumer} /> },
                  running && { label: "Age", kind: "number", cell: (job) => timeInFlight(job) ?? <None /> },
                  { label: "Attempts", kind: detail ?? "number", cell: (job) => job.attempts },
                  running &&
                    Boolean(status.trigger?.jobs) && {
                      label: "Deadline",
                      kind: detail,
                      cell: (job) => <Time value={job.claim_expires_at} />,
                    },
                  !running && { label: "Next attempt", cell: (job) => <NextAttempt message={job} /> },
                  readable &&
                    running && { label: "Progress", kind: detail ?? "short", cell: (job) => <ReportedProgress value={job.progress} /> },
                  readable && !running && { label: "Last failure", kind: detail ?? "main", cell: (job) => <Code value={job.reason} /> },
                  (can("cancelJob", topic) || can("changePending", topic)) && {
                    label: "Actions",
                    kind: "actions",
                    cell: (job) => (
                      <>
                        {!query.id && <PendingButtons subscription={subscription} message={job} without="skip" />}
                        <CancelJobButton queue={topic} id={lookupId(job)} inRow />
                      </>
                    ),
                  },
                ]}
              />
            )}
            <Pager next={next_cursor} />
          </>
        )}
      </Async>
    </Card>
  );
}
