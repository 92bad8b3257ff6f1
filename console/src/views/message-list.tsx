// A list of messages that grows page by page, for stored messages, delayed messages and dead letters.
import type { ComponentChildren } from "preact";
import { deadLetterHeader, jobIdHeader } from "../api/routes";
import type { Message, MessageList } from "../api/types";
import { count, plural } from "../lib/format";
import { idOf, type Pages } from "../lib/pages";
import { useRoute, withQuery } from "../lib/router";
import { tooltip } from "../lib/text";
import { Button } from "../ui/controls";
import { Async } from "../ui/layout";
import { Table } from "../ui/table";
import { Code, Key, Time } from "../ui/text";
import { BodyPreview } from "./message-body";

interface Props {
  pages: Pages;
  empty: ComponentChildren;
  kind?: "delayed" | "dead-letters";
  /** Whether the server examines more messages than it returns. */
  searching?: boolean;
  live?: boolean;
  /** Returns the control that selects a message. */
  checkbox?: (message: Message) => ComponentChildren;
}

export function MessageTable({ pages, empty, kind, searching, live, checkbox }: Props) {
  const { path, query } = useRoute();
  const selected = query.id;
  // A stored job may have copied the header from another job. In a result or a dead letter, the server has set it.
  const byJob = path[0] === "job-queues" && ["results", "dead-letters"].includes(path[2] ?? "");
  const link = (message: Message) => (
    <>
      {checkbox?.(message)}
      <a class="id row-link" href={withQuery({ id: idOf(message) })} title={message.key && `Key: ${tooltip(message.key)}`}>
        {(byJob && message.headers?.[jobIdHeader]) || idOf(message)}
      </a>
    </>
  );

  function summary({ messages, examined = 0, next_cursor }: MessageList) {
    if (searching) return `Examined ${plural(examined, "message")}${next_cursor ? " so far" : ""}, showing ${count(messages.length)}`;
    if (messages.length === 0) return "";
    return live ? `Following the newest ${plural(messages.length, "message")}` : `Showing ${plural(messages.length, "message")}`;
  }

  return (
    <Async of={pages}>
      {(listing) => (
        <>
          {listing.messages.length === 0 ? (
            empty
          ) : (
            <Table
              label="Messages"
              rows={listing.messages}
              rowKey={idOf}
              selected={selected}
              columns={[
                { label: byJob ? "Job" : "ID", cell: link },
                {
                  label: kind === "delayed" ? "Due" : "Time",
                  kind: selected && kind !== "delayed" ? "optional" : undefined,
                  cell: (message) => <Time value={message.visible_at} absolute={kind !== "delayed"} />,
                },
                listing.messages.some((message) => message.delayed_id && message.dedup_id) && {
                  label: "Name",
                  kind: selected ? "optional" : "short",
                  cell: (message) => <Code value={message.dedup_id} />,
                },
                { label: "Key", kind: "short", cell: (message) => <Key of={message} /> },
                kind === "dead-letters" && {
                  label: "Reason",
                  kind: "clip",
                  cell: (message) => <Code value={message.headers?.[deadLetterHeader.reason]} />,
                },
                { label: "Body", kind: "clip", cell: (message) => <BodyPreview message={message} /> },
              ]}
            />
          )}
          {(listing.messages.length > 0 || (listing.next_cursor && !live) || searching) && (
            <div class="card-footer">
              <span>{summary(listing)}</span>
              {listing.next_cursor && !live && (
                <Button small aria-busy={pages.busy} onClick={pages.loadMore}>
                  {searching ? "Continue search" : "Load more"}
                </Button>
              )}
            </div>
          )}
        </>
      )}
    </Async>
  );
}
