// Browses, searches and follows the messages of a topic, and lists its delayed messages.
import { peekPastExpired } from "../api/paging";
import * as api from "../api/routes";
import { localTime } from "../lib/format";
import { type Pages, useMessagePages } from "../lib/pages";
import { interval, reloadAll, useChange } from "../lib/polling";
import { navigate, useRoute, withQuery } from "../lib/router";
import { command } from "../lib/shell";
import { useTopic } from "../lib/topics";
import { Button, Choices, Command } from "../ui/controls";
import { Field, useFields } from "../ui/form";
import { Card, Empty } from "../ui/layout";
import { OpenForm } from "../ui/panel";
import { WithDetail } from "./message-detail";
import { MessageTable } from "./message-list";

const unfiltered = { text: undefined, key: undefined, header: undefined, from: undefined };

/** The MessageId of SQS is a UUID, which only a search finds. */
const queryForId = (id: string) =>
  /^[\da-f]{8}(-[\da-f]{4}){3}-[\da-f]{12}$/i.test(id) ? { ...unfiltered, text: id, id: undefined } : { id };

export function Messages({ topic, title = "Stored messages" }: { topic: string; title?: string }) {
  const { text, key, header, from, order } = useRoute().query;
  const searching = Boolean(text || key || header);
  const filtered = searching || Boolean(from);
  // The server searches bodies only from the newest. A time alone is where reading starts.
  const forwards = !text && (order === "oldest" || (Boolean(from) && !order));
  const mode = forwards ? "oldest" : order === "live" ? "live" : "newest";
  // As on the command line, the first "=" ends the header's name, which may contain colons.
  const query = {
    text,
    key,
    header: header?.replace(header.includes("=") ? "=" : ": ", ":"),
    from,
    newest_first: forwards ? undefined : "true",
  };
  const pages = useMessagePages([topic, mode, query], (cursor) => (searching ? api.peek : peekPastExpired)(topic, { ...query, cursor }), {
    every: mode !== "live" ? interval.never : searching ? interval.slow : interval.fast,
    newestFirst: !forwards,
  });
  const hasNewer = useTopicChanges(topic, pages, searching) && mode === "newest";

  const choices = [
    { label: "Newest", href: withQuery({ order: from ? "newest" : undefined }), current: mode === "newest" },
    ...(text ? [] : [{ label: "Oldest", href: withQuery({ order: "oldest" }), current: mode === "oldest" }]),
    { label: "Follow live", href: withQuery({ order: "live" }), current: mode === "live" },
  ];
  const empty = filtered ? (
    <Empty icon="search" title={pages.data?.next_cursor ? "No match so far" : "No message matches"}>
      <p>A key or a header must match exactly. Text can be anywhere in the first MiB of a body, in upper or lower case.</p>
    </Empty>
  ) : pages.data?.next_cursor && mode !== "live" ? (
    <Empty icon="clock" title="Only expired messages so far">
      <p>The rest of the topic may have messages that are still stored.</p>
    </Empty>
  ) : (
    <Empty title={mode === "live" ? "Waiting for messages" : "No messages"}>
      <p>Messages appear here when producers send them. Looking at them does not consume them.</p>
      <Command text={command("produce", [topic], { body: "hello" })} />
    </Empty>
  );
  const tools = (
    <>
      {hasNewer && (
        <Button small icon="refresh" onClick={pages.reload}>
          Show newer messages
        </Button>
      )}
      <Choices label="Order" choices={choices} segmented />
    </>
  );
  return (
    <WithDetail topic={topic}>
      <Card title={title} tools={tools}>
        <div class="filters">
          <SearchForm key={JSON.stringify([text, key, header, from])} />
          <OpenForm label="Message ID" toQuery={queryForId} />
        </div>
        <MessageTable pages={pages} empty={empty} searching={searching} live={mode === "live"} />
      </Card>
    </WithDetail>
  );
}

/**
 * Reloads a list if one of its messages is gone, or if it shows the topic's end and has room for new messages. On a busy topic, they
 * would push out what the user is reading, so the result only reports them.
 */
function useTopicChanges(name: string, { data, reload }: Pages, searching: boolean): boolean {
  const topic = useTopic(name).data;
  const times = data?.messages.map((message) => Date.parse(message.visible_at ?? "")) ?? [];
  const oldest = topic?.oldest_at ? Date.parse(topic.oldest_at) : Infinity;
  useChange(topic && [topic.messages.stored, topic.oldest_at, topic.newest_at], () => {
    if (Math.min(...times) < oldest) reloadAll();
    else if (!searching && !data?.next_cursor) reload();
  });
  return !searching && Boolean(data?.next_cursor) && Date.parse(topic?.newest_at ?? "") > Math.max(...times);
}

function SearchForm() {
  const { text = "", key = "", header = "", from = "" } = useRoute().query;
  const [fields, bind] = useFields({ text, key, header, from: localTime(from).replace(" ", "T") });

  function submit(event: Event) {
    event.preventDefault();
    navigate(withQuery({ ...fields, from: fields.from && new Date(fields.from).toISOString(), id: undefined }));
  }

  return (
    <search>
      <form onSubmit={submit}>
        <Field label="Text in body" {...bind("text")} />
        <Field label="Key" {...bind("key")} />
        <Field label="Header" placeholder="name=value" pattern=".+[=:].*" {...bind("header")} />
        <Field label="From" type="datetime-local" step={1} {...bind("from")} />
        <Button type="submit" icon="search">
          Search
        </Button>
        {(text || key || header || from) && (
          <a class="button quiet" href={withQuery(unfiltered)}>
            Clear
          </a>
        )}
      </form>
    </search>
  );
}

export function DelayedMessages({ topic }: { topic: string }) {
  const pages = useMessagePages([topic], (cursor) => api.listDelayed(topic, cursor), { every: interval.slow });
  const empty = (
    <Empty icon="clock" title="No delayed messages">
      <p>A message that is sent with a delay stays here until it becomes visible. Until then it can be edited or cancelled.</p>
    </Empty>
  );
  return (
    <WithDetail topic={topic}>
      <Card title="Delayed messages">
        <MessageTable pages={pages} empty={empty} kind="delayed" />
      </Card>
    </WithDetail>
  );
}
