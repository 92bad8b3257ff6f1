// Browses, searches and follows the messages of a topic, and lists its delayed messages.
import { peekPastExpired } from "../api/paging";
import * as api from "../api/routes";
import { localTime } from "../lib/format";
import { interval } from "../lib/polling";
import { navigate, useRoute, withQuery } from "../lib/router";
import { command } from "../lib/shell";
import { Button, Choices, Command } from "../ui/controls";
import { Field, useFields } from "../ui/form";
import { Card, Empty } from "../ui/layout";
import { WithDetail } from "./message-detail";
import { MessageTable, useMessagePages } from "./message-list";

const unfiltered = { text: undefined, key: undefined, header: undefined, from: undefined };

export function Messages({ topic }: { topic: string }) {
  const { text, key, header, from, order } = useRoute().query;
  const searching = Boolean(text || key || header);
  const filtered = searching || Boolean(from);
  // The server searches bodies only from the newest. A time alone is where reading starts.
  const forwards = !text && (order === "oldest" || (Boolean(from) && order !== "newest"));
  const mode = forwards ? "oldest" : order === "live" && !filtered ? "live" : "newest";
  // As on the command line, the first "=" ends the header's name, which may contain colons.
  const query = { text, key, header: header?.replace("=", ":"), from, newest_first: forwards ? undefined : "true" };
  const pages = useMessagePages(
    [topic, mode, query],
    (cursor) => (searching ? api.peek : peekPastExpired)(topic, { ...query, cursor }),
    mode === "live" ? interval.fast : undefined,
  );

  const choices = [
    { label: "Newest", href: withQuery({ order: from ? "newest" : undefined }), current: mode === "newest" },
    { label: "Oldest", href: withQuery({ text: undefined, order: "oldest" }), current: mode === "oldest" },
    { label: "Follow live", href: withQuery({ ...unfiltered, order: "live" }), current: mode === "live" },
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
  return (
    <WithDetail topic={topic}>
      <Card title="Stored messages" tools={<Choices label="Order" choices={choices} segmented />}>
        <div class="filters">
          <SearchForm key={JSON.stringify([text, key, header, from])} />
          <JumpForm />
        </div>
        <MessageTable pages={pages} empty={empty} searching={searching} live={mode === "live"} />
      </Card>
    </WithDetail>
  );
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

function JumpForm() {
  const [{ id }, bind] = useFields({ id: "" });

  function submit(event: Event) {
    event.preventDefault();
    navigate(withQuery({ id: id.trim() }));
  }

  return (
    <form onSubmit={submit}>
      <Field label="Message ID" required {...bind("id")} />
      <Button type="submit">Open</Button>
    </form>
  );
}

export function DelayedMessages({ topic }: { topic: string }) {
  const pages = useMessagePages([topic], (cursor) => api.listDelayed(topic, cursor), interval.slow);
  const empty = (
    <Empty icon="clock" title="No delayed messages">
      <p>A message that is sent with a delay stays here until it becomes visible. Until then it can be edited or canceled.</p>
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
