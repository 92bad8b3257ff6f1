// The panel that shows the message or job whose ID is in the URL, beside a list.
import type { ComponentChildren } from "preact";
import { useLayoutEffect, useRef } from "preact/hooks";
import type { Query } from "../api/request";
import { navigate, useRoute, withQuery } from "../lib/router";
import { Button, CopyButton, IconButton } from "./controls";
import { Field, useFields } from "./form";
import { Code } from "./text";

export function WithPanel({ panel, children }: { panel: (id: string) => ComponentChildren; children: ComponentChildren }) {
  const { id } = useRoute().query;
  return (
    <div class={id ? "with-detail" : undefined}>
      {children}
      {id && panel(id)}
    </div>
  );
}

interface Props {
  label: string;
  id: string;
  /** Whether the content has loaded. */
  arrived: boolean;
  children: ComponentChildren;
}

export function Panel({ label, id, arrived, children }: Props) {
  const panel = useRef<HTMLElement>(null);
  const opener = useRef(document.activeElement as HTMLElement | null);
  useLayoutEffect(() => panel.current?.focus(), []);
  // The panel grows when its content arrives, and on a narrow screen it is above the list.
  useLayoutEffect(() => void panel.current?.scrollIntoView({ block: "nearest" }), [arrived]);
  function close() {
    navigate(withQuery({ id: undefined }));
    opener.current?.focus();
  }

  return (
    <section ref={panel} class="card detail" aria-label={label} tabIndex={-1} onKeyDown={(event) => event.key === "Escape" && close()}>
      <div class="card-header">
        <h2>
          <Code value={id} />
        </h2>
        <CopyButton text={id} label="Copy ID" />
        <IconButton icon="close" label={`Close ${label.toLowerCase()}`} onClick={close} />
      </div>
      {children}
    </section>
  );
}

/** Opens the panel for an ID that the user types. toQuery can lead some IDs elsewhere. */
export function OpenForm({ label, toQuery = (id) => ({ id }) }: { label: string; toQuery?: (id: string) => Query }) {
  const [{ id }, bind] = useFields({ id: "" });

  function submit(event: Event) {
    event.preventDefault();
    navigate(withQuery(toQuery(id.trim())));
  }

  return (
    <form onSubmit={submit}>
      <Field label={label} required {...bind("id")} />
      <Button type="submit">Open</Button>
    </form>
  );
}
