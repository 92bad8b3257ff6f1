// The panel that shows the message whose ID is in the URL, beside a list.
import type { ComponentChildren } from "preact";
import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { CancelDelayed, EditDelayed, hasSqsAttributes, isEditable, SendMessage } from "../actions/messages";
import * as api from "../api/routes";
import type { Message } from "../api/types";
import { plural } from "../lib/format";
import { interval, usePolling } from "../lib/polling";
import { navigate, subscriptionHref, useRoute, withQuery } from "../lib/router";
import { CopyButton, IconButton } from "../ui/controls";
import { ActionButton } from "../ui/dialog";
import { Async, Callout, Facts, Pairs } from "../ui/layout";
import { Code, Key, Text, Time } from "../ui/text";
import { MessageBody } from "./message-body";
import { MessageStatuses } from "./message-status";

const initialBodyBytes = 64 << 10;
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
  const { id } = useRoute().query;
  return (
    <div class={id ? "with-detail" : undefined}>
      {children}
      {id && <Detail key={id} id={id} {...props} />}
    </div>
  );
}

function Detail({ topic, id, actions, deadLetters }: Props & { id: string }) {
  // A message ID has two parts, and the ID of a delayed message has three.
  const delayed = id.split("-").length > 2;
  const [bodyBytes, setBodyBytes] = useState(initialBodyBytes);
  const loaded = usePolling(
    [topic, id, bodyBytes],
    () => (delayed ? api.getDelayed : api.getMessage)(topic, id, bodyBytes),
    delayed ? interval.slow : interval.never, // only a delayed message can change
  );

  const panel = useRef<HTMLElement>(null);
  const opener = useRef(document.activeElement as HTMLElement | null);
  useLayoutEffect(() => panel.current?.focus(), []);
  // The panel grows when its message arrives, and on a narrow screen it is above the list.
  const arrived = loaded.data !== undefined;
  useLayoutEffect(() => void panel.current?.scrollIntoView({ block: "nearest" }), [arrived]);
  function close() {
    navigate(withQuery({ id: undefined }));
    opener.current?.focus();
  }

  return (
    <section ref={panel} class="card detail" aria-label="Message" tabIndex={-1} onKeyDown={(event) => event.key === "Escape" && close()}>
      <div class="card-header">
        <h2>
          <Code value={id} />
        </h2>
        <CopyButton text={id} label="Copy ID" />
        <IconButton icon="close" label="Close message" onClick={close} />
      </div>
      <Async of={loaded}>
        {(message) => (
          <div class="card-body stack">
            <div class="row">
              {actions?.(id)}
              {delayed ? (
                <DelayedButtons topic={topic} id={id} message={message} />
              ) : (
                <CopyToForm topic={(deadLetters && resendTopic(message)) || topic} message={message} />
              )}
            </div>
            <DeadLetterError headers={message.headers} />
            <StackTrace trace={message.headers?.[api.deadLetterHeader.stackTrace]} />
            <MessageBody message={message} onMore={bodyBytes < maxBodyBytes ? () => setBodyBytes(maxBodyBytes) : undefined} />
            {!delayed && !deadLetters && <MessageStatuses topic={topic} id={id} />}
            <Properties message={message} />
          </div>
        )}
      </Async>
    </section>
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
  if (!isEditable(message) || hasSqsAttributes(message) || message.key_base64) return null;
  const dialog = <SendMessage topic={topic} original={message} />;
  return (
    <ActionButton needs="produce" topic={topic} small icon="send" dialog={dialog}>
      Send a copy
    </ActionButton>
  );
}
