// The dead letters in a topic, grouped by the patterns of their reasons.
import type { ComponentChildren } from "preact";
import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { RedriveButtons, Redrives } from "../actions/redrive";
import { loadPatterns, loadVersion } from "../api/dead-letters";
import * as api from "../api/routes";
import type { DeadLetterReason, Subscription, Topic } from "../api/types";
import { plural } from "../lib/format";
import { interval, useChange, usePolling } from "../lib/polling";
import { navigate, subscriptionHref, topicHref, useRoute, withQuery } from "../lib/router";
import { can } from "../lib/session";
import { command } from "../lib/shell";
import { acceptsMessages, useTopic } from "../lib/topics";
import { Badge, Button, Choices, Command } from "../ui/controls";
import { Field } from "../ui/form";
import { Async, Callout, Card, Empty } from "../ui/layout";
import { Table } from "../ui/table";
import { Code, Count, Time } from "../ui/text";
import { DeadLetterList } from "./dead-letter-list";
import { WithDetail } from "./message-detail";

/** More groups would push the messages off the screen. */
const initialGroups = 8;

const noPatterns = { groups: [], messages: 0, examined: 0, more: false };

type Source = Pick<Subscription, "topic" | "name" | "sns"> & Partial<Pick<Subscription, "config">>;

interface Props {
  /** The dead-letter topic. */
  topic: string;
  /** The subscription of that topic whose unfinished messages are listed. By default the user chooses it. */
  via?: string;
  /** Limits the list to the messages that failed in this subscription. */
  source?: Source;
  /** Replaces the redrive, if the source has another way to run its failures again. */
  instead?: ComponentChildren;
}

interface ListingProps extends Props {
  /** The subscriptions of the dead-letter topic. */
  subscriptions: Omit<Subscription, "status">[];
}

const displayName = (subscription: string) => (subscription === api.queueSubscription ? "SQS queue" : subscription);

export const canUseDeadLetters = (topic: string) => can("listDeadLetters", topic) || can("startRedrive", topic);

export function DeadLetters(props: Props) {
  const loaded = usePolling([props.topic], () => api.listSubscriptions(props.topic), interval.slow);
  const missing = (
    <Empty icon="search" title={`The dead-letter topic ${props.topic} does not exist`}>
      <p>Messages that have used up their attempts wait until you create it again, or choose another one.</p>
    </Empty>
  );
  return (
    <Async of={loaded} missing={missing}>
      {({ subscriptions }) => <Listing {...props} subscriptions={subscriptions} />}
    </Async>
  );
}

function Listing(props: ListingProps) {
  const { topic, source } = props;
  const { query } = useRoute();
  const names = props.subscriptions.map((subscription) => subscription.name);
  const via = props.via ?? [query.via, "redrive", api.queueSubscription].find((name) => name && names.includes(name)) ?? names[0];
  const scope = { subscription: via, source_topic: source?.topic, source_subscription: source?.name };
  const conditions = { pattern: query.pattern || undefined, reason: query.reason || undefined, search: query.search || undefined };
  const filtered = Object.values(conditions).some(Boolean);
  const listed = { ...scope, ...conditions };
  const [pages, setPages] = useState(1);
  const [maxGroups, setMaxGroups] = useState(initialGroups);
  const readable = can("listDeadLetters", topic);
  // The first redrive creates a subscription, which must not reset the lists.
  const key = JSON.stringify([source?.topic, query.via, conditions]);
  const patterns = usePolling([key], async () => (readable ? loadPatterns(topic, listed, pages) : noPatterns), interval.never);
  const version = usePolling([topic], async () => readable && loadVersion(topic, via), interval.slow).data;
  useChange(version, patterns.reload);
  useChange(pages, patterns.reload);
  const total = patterns.data?.messages ?? 0;
  const origin = useTopic(source?.topic).data;
  const discardOnly = Boolean(props.instead || (origin && !acceptsMessages(origin)));

  // The heading and the recent redrives could keep the matching messages below the fold.
  const top = useRef<HTMLDivElement>(null);
  const reveal = () => filtered && !query.id && top.current?.closest("section")?.scrollIntoView();

  const headers = source && { [api.deadLetterHeader.topic]: source.topic, [api.deadLetterHeader.subscription]: source.name };
  const matching = (pattern = conditions.pattern) => ({
    topic,
    discardOnly,
    request: { subscription: via, filter: { ...conditions, pattern, headers } },
  });
  const withIDs = (ids: string[]) => ({
    topic,
    discardOnly,
    request: { subscription: via, filter: { ids, headers } },
  });
  const groupActions = ({ reason }: DeadLetterReason) => <RedriveButtons name={reason} inRow {...matching(reason)} />;
  const choices = names.map((name) => ({ label: displayName(name), href: withQuery({ via: name, id: undefined }), current: name === via }));
  const tools = (
    <>
      {!props.via && names.length > 1 && (
        <>
          <span class="hint">Not finished by</span>
          <Choices label="Subscription" choices={choices} segmented />
        </>
      )}
      {(total > 0 || !readable) && <RedriveButtons name={filtered ? "all matching" : "all"} {...matching()} />}
    </>
  );
  const patternLink = ({ reason }: DeadLetterReason) => (
    <a href={withQuery({ pattern: reason, id: undefined })}>
      <Code value={reason} />
    </a>
  );
  const advice =
    props.instead ?? (source && origin && discardOnly && <ClosedOrigin topic={topic} via={via} source={source} origin={origin} />);

  if (!readable) {
    return (
      <>
        {can("listRedrives", topic) && <Redrives topic={topic} source={source} />}
        {advice}
        <Card title="Dead letters" tools={tools}>
          <Empty icon="lock" title="The messages are hidden">
            <p>Your token may redrive dead letters. Listing and selecting them needs the read right.</p>
          </Empty>
        </Card>
      </>
    );
  }
  return (
    <>
      {can("listRedrives", topic) && <Redrives topic={topic} source={source} />}
      {total > 0 && advice}
      <Card title="Dead letters by pattern" tools={tools}>
        {(total > 0 || filtered) && (
          <div class="filters" ref={top}>
            <SearchForm initial={query.search ?? ""} filtered={filtered} />
          </div>
        )}
        <Async of={patterns}>
          {({ groups, examined, more }) => (
            <>
              {total === 0 && !filtered && <NoDeadLetters {...props} />}
              {total === 0 && filtered && (
                <Empty icon="search" title={more ? "No match so far" : "No dead letter matches"}>
                  {query.pattern && (
                    <p>
                      Only those with the pattern <Code value={query.pattern} /> were considered.
                    </p>
                  )}
                </Empty>
              )}
              {total > 0 && (
                <Table
                  label="Patterns"
                  rows={groups.slice(0, maxGroups)}
                  rowKey={(group) => group.reason}
                  selected={query.pattern}
                  columns={[
                    { label: "Pattern", kind: "main", cell: patternLink },
                    { label: "Messages", kind: "number", cell: (group) => <Count value={group.messages} /> },
                    { label: "First", kind: "number", cell: (group) => <Time value={group.first_at} /> },
                    { label: "Last", kind: "number", cell: (group) => <Time value={group.last_at} /> },
                    can("startRedrive", topic) && !query.pattern && { label: "Actions", kind: "actions", cell: groupActions },
                  ]}
                />
              )}
              {(total > 0 || more) && (
                <div class="card-footer">
                  <span>
                    {plural(total, filtered ? "matching dead letter" : "dead letter")} in <a href={topicHref(topic)}>{topic}</a>
                    {more && `, among the first ${plural(examined, "message")}`}
                  </span>
                  {groups.length > maxGroups && (
                    <Button small onClick={() => setMaxGroups(groups.length)}>
                      Show all {plural(groups.length, "pattern")}
                    </Button>
                  )}
                  {more && (
                    <Button small onClick={() => setPages(pages * 2)}>
                      Count more
                    </Button>
                  )}
                </div>
              )}
            </>
          )}
        </Async>
      </Card>
      {total > 0 && (
        <WithDetail
          topic={topic}
          deadLetters
          actions={(id) => (
            <WhileListed topic={topic} via={via} id={id}>
              <RedriveButtons name="message" primary {...withIDs([id])} />
            </WhileListed>
          )}
        >
          <DeadLetterList
            key={key}
            version={version}
            topic={topic}
            query={listed}
            filtered={filtered}
            onShown={reveal}
            actions={(ids) => <RedriveButtons name="selected" {...withIDs(ids)} />}
          />
        </WithDetail>
      )}
    </>
  );
}

/** Shows the buttons of a dead letter until it is redriven, discarded or consumed. The message itself stays in the topic. */
function WhileListed({ topic, via, id, children }: Props & { id: string; children: ComponentChildren }) {
  const status = usePolling([topic, via, id], async () => (via ? api.getMessageStatus(topic, via, id) : null), interval.slow).data;
  return status?.state === "finished" ? <Badge>Redriven, discarded or consumed</Badge> : children;
}

/** Replaces the redrive, which would skip every message. */
function ClosedOrigin({ topic, via, source, origin }: Props & { source: Source; origin: Topic }) {
  const selection = { subscription: via, "source-topic": origin.name, "source-subscription": source.name };
  return (
    <Callout tone="info">
      <p>
        The topic {source.topic} is {origin.state === "sealed" ? "sealed" : "fenced"}, so its dead letters cannot return to it. Create
        another topic, and move them there:
      </p>
      <Command text={command("redrive", [topic], { ...selection, to: "NEW_TOPIC" })} />
    </Callout>
  );
}

function SearchForm({ initial, filtered }: { initial: string; filtered: boolean }) {
  const [text, setText] = useState(initial);
  useLayoutEffect(() => setText(initial), [initial]);

  function submit(event: Event) {
    event.preventDefault();
    navigate(withQuery({ search: text.trim() || undefined, id: undefined }));
  }

  return (
    <search>
      <form onSubmit={submit}>
        <Field label="Reason, key, body or ID" value={text} onValue={setText} />
        <Button type="submit" icon="search">
          Search
        </Button>
        {filtered && (
          <a class="button quiet" href={withQuery({ search: undefined, pattern: undefined, reason: undefined, id: undefined })}>
            Show all
          </a>
        )}
      </form>
    </search>
  );
}

/** Says where else the user may find the dead letters that they are looking for. */
function NoDeadLetters({ topic, via, source, subscriptions }: ListingProps) {
  if (source) {
    const when = source.sns ? "if it cannot be delivered" : `after ${plural(source.config?.max_deliveries ?? 0, "failed attempt")}`;
    return (
      <Empty icon="ok" title="No dead letters">
        <p>
          A message moves to {topic} {when}. That topic may also hold{" "}
          <a href={topicHref(topic, "dead-letters")}>dead letters from other sources</a>.
        </p>
      </Empty>
    );
  }
  const senders = via ? [] : subscriptions.filter((subscription) => subscription.config.dead_letter_topic);
  return (
    <Empty icon="ok" title="No dead letters">
      <p>{topic} holds none. Failed messages move to the dead-letter topic in a subscription's settings, if it has one.</p>
      {senders.map(({ name, config }) => (
        <p>
          <a href={subscriptionHref(topic, name, "dead-letters")}>
            See those of {displayName(name)} in {config.dead_letter_topic}
          </a>
        </p>
      ))}
    </Empty>
  );
}
