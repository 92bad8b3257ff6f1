// The panel that shows the message whose ID is in the URL, beside a list.
import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import { CancelDelayed, EditDelayed, hasSqsAttributes, isEditable, SendMessage } from "../actions/messages";
import * as api from "../api/routes";
import type { Message } from "../api/types";
import { now, plural } from "../lib/format";
import { interval, useChange, usePolling } from "../lib/polling";
import { jobQueueHref, subscriptionHref, useRoute } from "../lib/router";
import { can } from "../lib/session";
import { acceptsMessages, useTopic } from "../lib/topics";
import { Badge, CopyButton } from "../ui/controls";
import { ActionButton } from "../ui/dialog";
import { Async, Callout, Empty, Facts, Pairs } from "../ui/layout";
import { Panel, WithPanel } from "../ui/panel";
import { Code, Key, Text, Time } from "../ui/text";
import { MessageBody, shownBodyBytes } from "./message-body";
import { MessageStatuses } from "./message-status";

/** The most that the API returns inline. */
const maxBodyBytes = 1 << 20;

interface Props {
  topic: string;
  /** Whether the list has dead letters, whose copies go to the topic in which they failed. */
  deadLetters?: boolean;
  /** Renders further buttons for the selected message. */
  actions?: (id: string) => ComponentChildren;
}

export function WithDetail({ children, ...props }: Props & { children: ComponentChildren }) {
  return <WithPanel panel={(id) => <Detail key={id} id={id} {...props} />}>{children}</WithPanel>;
}

function Detail({ topic, id, actions, deadLetters }: Props & { id: string }) {
  const delayed = api.isDelayedId(id);
  const [bodyBytes, setBodyBytes] = useState(shownBodyBytes);
  const loaded = usePolling(
    [topic, id],
    () => (delayed ? api.getDelayed : api.getMessage)(topic, id, bodyBytes),
    delayed ? interval.slow : interval.never, // only a delayed message can change
  );
  useChange(bodyBytes, loaded.reload);

  if (delayed && loaded.error?.status === 409) {
    return (
      <Panel label="Message" id={id} arrived>
        <Empty icon="clock" title="No longer delayed">
          <p>The message has become visible, or it was cancelled or has expired.</p>
        </Empty>
      </Panel>
    );
  }
  return (
    <Panel label="Message" id={id} arrived={loaded.data !== undefined}>
      <Async of={loaded}>
        {(message) => (
          <div class="card-body stack">
            <div class="row">
              {actions?.(id)}
              <JobLink topic={topic} id={id} message={message} />
              {delayed ? (
                <DelayedButtons topic={topic} id={id} message={message} />
              ) : (
                <CopyToForm topic={(deadLetters && resendTopic(message)) || topic} message={message} />
              )}
            </div>
            <DeadLetterError headers={message.headers} />
            <StackTrace trace={message.headers?.[api.deadLetterHeader.stackTrace]} />
            <MessageBody topic={topic} message={message} onMore={bodyBytes < maxBodyBytes ? () => setBodyBytes(maxBodyBytes) : undefined} />
            {!delayed && !deadLetters && <MessageStatuses topic={topic} id={id} />}
            <Properties message={message} />
          </div>
        )}
      </Async>
    </Panel>
  );
}

/** On the page of a job queue, leads from a job's body, result or dead letter to its status. */
function JobLink({ topic, id, message: { headers = {} } }: { topic: string; id: string; message: Message }) {
  const [kind, queue] = useRoute().path;
  const [source, job] =
    topic === queue
      ? [queue, id]
      : [
          headers[api.resultHeader.topic] ?? headers[api.deadLetterHeader.topic],
          headers[api.resultHeader.id] ?? headers[api.deadLetterHeader.id],
        ];
  const isShown = kind === "job-queues" && source && job && can("getJob", source);
  // A stored job may have copied the header from another job, and a backfill's retry finds its jobs only by their messages.
  const named = topic === queue ? undefined : headers[api.jobIdHeader];
  const isNamed = usePolling(
    [source, job, named],
    async () => Boolean(isShown && named && named !== job && can("getJobQueue", source) && !(await api.getJobQueue(source)).retry_of),
    interval.never,
  ).data;
  if (!isShown) return null;
  return (
    <a class="button small" href={jobQueueHref(source, "", { id: isNamed ? named : job })}>
      Show job
    </a>
  );
}

/** The source of a dead letter, except for an SNS topic, which would deliver a copy to all its subscribers. */
function resendTopic({ headers = {} }: Message) {
  return headers[api.deadLetterHeader.snsTopic] ? undefined : headers[api.deadLetterHeader.topic];
}

function DeadLetterError({ headers = {} }: { headers?: Record<string, string> }) {
  const { reason, topic, subscription, attempts } = api.deadLetterHeader;
  const [sourceTopic, source] = [headers[topic], headers[subscription]];
  if (!sourceTopic || !source) return null;
  return (
    <Callout tone="error">
      <p>
        <strong>Dead letter</strong> after {plural(Number(headers[attempts] ?? 0), "attempt")} in{" "}
        <a href={subscriptionHref(sourceTopic, source)}>{source === api.queueSubscription ? sourceTopic : `${sourceTopic} / ${source}`}</a>
      </p>
      <Code value={headers[reason]} />
    </Callout>
  );
}

function StackTrace({ trace }: { trace?: string }) {
  if (!trace) return null;
  return (
    <div class="stack tight">
      <div class="row spread">
        <h3>Stack trace</h3>
        <CopyButton text={trace} label="Copy stack trace" />
      </div>
      {/* biome-ignore lint/a11y/noNoninteractiveTabindex: keyboard users need the focus to scroll a long trace */}
      <section class="body" aria-label="Stack trace" tabIndex={0}>
        <pre>
          <Text value={trace.replaceAll("\r\n", "\n")} />
        </pre>
      </section>
    </div>
  );
}

function Properties({ message }: { message: Message }) {
  const headers = Object.entries(message.headers ?? {}).filter(([name]) => name !== api.deadLetterHeader.stackTrace);
  const facts = {
    Key: <Key of={message} />,
    "SQS MessageId": message.sqs_message_id && <Code value={message.sqs_message_id} />,
    Sent: <Time value={message.created_at} absolute />,
    Visible: message.visible_at !== message.created_at && <Time value={message.visible_at} absolute />,
    Expires: message.expires_at && <Time value={message.expires_at} absolute />,
    [message.delayed_id ? "Name" : "Deduplication ID"]: message.dedup_id && <Code value={message.dedup_id} />,
  };
  return (
    <>
      <Facts inline facts={facts} />
      {headers.length > 0 && (
        <div class="stack tight">
          <h3>Headers</h3>
          <Pairs pairs={headers} />
        </div>
      )}
    </>
  );
}

function DelayedButtons(props: { topic: string; id: string; message: Message }) {
  if (Date.parse(props.message.visible_at ?? "") <= now()) return <Badge>Due</Badge>;
  return (
    <>
      {!hasSqsAttributes(props.message) && (
        <ActionButton needs="editDelayed" topic={props.topic} small dialog={<EditDelayed {...props} />}>
          Edit
        </ActionButton>
      )}
      <ActionButton needs="cancelDelayed" topic={props.topic} small icon="trash" dialog={<CancelDelayed {...props} />}>
        Cancel message
      </ActionButton>
    </>
  );
}

function CopyToForm({ topic, message }: { topic: string; message: Message }) {
  const target = useTopic(topic);
  // The topic is null if the caller may send to it, but not see it.
  if (target.data === undefined || (target.data && !acceptsMessages(target.data))) return null;
  if (!isEditable(message) || hasSqsAttributes(message) || message.key_base64) return null;
  const dialog = <SendMessage topic={topic} original={message} />;
  return (
    <ActionButton needs="produce" topic={topic} small icon="send" dialog={dialog}>
      Send a copy
    </ActionButton>
  );
}
