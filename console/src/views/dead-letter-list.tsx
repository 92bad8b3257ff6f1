// The messages of the dead-letter tab, of which the user can select several.
import type { ComponentChildren } from "preact";
import { useLayoutEffect, useState } from "preact/hooks";
import type { Query } from "../api/request";
import * as api from "../api/routes";
import type { Message } from "../api/types";
import { useMessagePages } from "../lib/pages";
import { useChange } from "../lib/polling";
import { can } from "../lib/session";
import { Button } from "../ui/controls";
import { Card, Empty } from "../ui/layout";
import { MessageTable } from "./message-list";

/** The most IDs that a redrive accepts. */
const maxSelected = 100;

interface Props {
  topic: string;
  query: Query;
  filtered: boolean;
  /** The list is reloaded when this changes. */
  version: unknown;
  /** Returns the buttons for the selected messages. */
  actions: (ids: string[]) => ComponentChildren;
  /** Is called once, when the first page is shown. */
  onShown: () => void;
}

/** The list keeps its pages when the query changes, so another search needs another key. */
export function DeadLetterList({ topic, query, filtered, version, actions, onShown }: Props) {
  const pages = useMessagePages([topic], async (cursor) => {
    const page = await api.listDeadLetters(topic, { ...query, cursor });
    return { ...page, messages: page.messages.filter((message) => message.error || message.headers?.[api.deadLetterHeader.reason]) };
  });
  useChange(version, pages.reload);
  const arrived = pages.data !== undefined;
  useLayoutEffect(() => {
    if (arrived) onShown();
  }, [arrived]);

  const [checked, setChecked] = useState<string[]>([]);
  const shown = pages.data?.messages.flatMap((message) => message.id ?? []) ?? [];
  // An action never includes a message that has left the list.
  const selected = shown.filter((id) => checked.includes(id));
  const full = selected.length >= maxSelected;
  const checkbox = ({ id = "" }: Message) => (
    <label class="row-check">
      <input
        type="checkbox"
        aria-label={`Select ${id}`}
        checked={selected.includes(id)}
        disabled={full && !selected.includes(id)}
        onChange={(event) => setChecked(event.currentTarget.checked ? [...selected, id] : selected.filter((other) => other !== id))}
      />
    </label>
  );
  const selectable = can("startRedrive", topic) && shown.length > 0;
  const selectLabel = shown.length > maxSelected ? `Select the first ${maxSelected}` : "Select shown";
  const tools = selectable && (
    <>
      {selected.length > 0 && (
        <>
          <span class="hint">
            {selected.length} selected{full && ", the maximum"}
          </span>
          {actions(selected)}
        </>
      )}
      <Button small onClick={() => setChecked(selected.length > 0 ? [] : shown.slice(0, maxSelected))}>
        {selected.length > 0 ? "Select none" : selectLabel}
      </Button>
    </>
  );
  return (
    <Card title={filtered ? "Matching dead letters" : "All dead letters"} tools={tools}>
      <MessageTable
        pages={pages}
        empty={<Empty icon="search" title="None found" />}
        kind="dead-letters"
        searching={filtered}
        checkbox={selectable ? checkbox : undefined}
      />
    </Card>
  );
}
