// A list of messages that grows page by page, for stored messages, delayed messages and dead letters.
import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import { deadLetterHeader } from "../api/routes";
import type { Message, MessageList } from "../api/types";
import { count, plural } from "../lib/format";
import { interval, type Loaded, usePolling } from "../lib/polling";
import { useRoute, withQuery } from "../lib/router";
import { Button } from "../ui/controls";
import { Async, Callout, ErrorText } from "../ui/layout";
import { Table } from "../ui/table";
import { Code, Key, Time } from "../ui/text";
import { BodyPreview } from "./message-body";

/** When more messages are loaded, the first ones leave the list. */
const maxRows = 500;

interface Pages extends Loaded<MessageList> {
  loadMore: () => void;
  busy: boolean;
  moreError?: Error;
}

/** Loads the first page as usePolling does. Further pages are appended on request, and stay until the first one changes. */
export function useMessagePages(key: unknown[], load: (cursor?: string) => Promise<MessageList>, every = interval.never): Pages {
  const first = usePolling(key, () => load(), every);
  const version = JSON.stringify([key, first.data]);
  const [extended, setExtended] = useState<{ version: string; data?: MessageList; busy?: boolean; error?: Error }>({ version });
  const current = extended.version === version ? extended : undefined;
  const data = current?.data ?? first.data;

  async function loadMore() {
    if (!data || current?.busy) return;
    setExtended({ version, data, busy: true });
    try {
      const page = await load(data.next_cursor);
      const messages = [...data.messages, ...page.messages].slice(-maxRows);
      setExtended({ version, data: { ...page, messages, examined: (data.examined ?? 0) + (page.examined ?? 0) } });
    } catch (error) {
      setExtended({ version, data, error: error as Error });
    }
  }
  return { data, error: first.error, loadMore, busy: current?.busy ?? false, moreError: current?.error };
}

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

const idOf = (message: Message) => message.id ?? message.delayed_id ?? "";

export function MessageTable({ pages, empty, kind, searching, live, checkbox }: Props) {
  const selected = useRoute().query.id;
  const link = (message: Message) => (
    <>
      {checkbox?.(message)}
      <a class="id row-link" href={withQuery({ id: idOf(message) })}>
        {idOf(message)}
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
                { label: "ID", cell: link },
                {
                  label: kind === "delayed" ? "Due" : "Time",
                  kind: selected && kind !== "delayed" ? "optional" : undefined,
                  cell: (message) => <Time value={message.visible_at} absolute={kind !== "delayed"} />,
                },
                kind === "delayed" && { label: "Name", kind: "clip", cell: (message) => <Code value={message.dedup_id} /> },
                { label: "Key", cell: (message) => <Key of={message} /> },
                kind === "dead-letters" && {
                  label: "Reason",
                  kind: "clip",
                  cell: (message) => <Code value={message.headers?.[deadLetterHeader.reason]} />,
                },
                { label: "Body", kind: "clip", cell: (message) => <BodyPreview message={message} /> },
              ]}
            />
          )}
          {pages.moreError && (
            <Callout tone="error" alert>
              <ErrorText error={pages.moreError} />
            </Callout>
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
