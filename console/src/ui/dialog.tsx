// The dialog in which every action is described, confirmed and performed.
import { type ComponentChildren, createContext, type VNode } from "preact";
import { useContext, useId, useLayoutEffect, useRef, useState } from "preact/hooks";
import { reloadAll } from "../lib/polling";
import { route } from "../lib/router";
import { can, type TopicName } from "../lib/session";
import { Store, useStore } from "../lib/store";
import { notify } from "../lib/toasts";
import { Button, Command } from "./controls";
import type { IconName } from "./icons";
import { Callout, ErrorText } from "./layout";

// The dialog lives outside the views, so it stays open when an update removes the row that opened it.
const current = new Store<VNode | null>(null);
route.subscribe(() => current.set(null));

export const DialogHost = () => useStore(current);

/** Hides all actions in a part of the page. */
export const ReadOnly = createContext(false);

interface ActionButtonProps {
  /** The operationId that the action needs for the topic. Without that right there is no button. */
  needs: string;
  topic: TopicName;
  dialog: VNode;
  icon?: IconName;
  kind?: "primary" | "quiet";
  small?: boolean;
  /** Tells apart buttons with the same text for screen readers. */
  label?: string;
  children: ComponentChildren;
}

export function ActionButton({ needs, topic, dialog, label, ...rest }: ActionButtonProps) {
  return !useContext(ReadOnly) && can(needs, topic) ? <Button aria-label={label} onClick={() => current.set(dialog)} {...rest} /> : null;
}

interface DialogProps {
  title: string;
  /** The label of the button that performs the action. */
  confirm: string;
  /** The command line that does the same, or "" if there is none. */
  command: string;
  destructive?: boolean;
  disabled?: boolean;
  /** Performs the action. If it throws, the dialog stays open and shows the error. */
  perform: () => Promise<void>;
  children: ComponentChildren;
}

export function ActionDialog({ title, confirm, command, destructive, disabled, perform, children }: DialogProps) {
  const dialog = useRef<HTMLDialogElement>(null);
  const titleId = useId();
  const [busy, setBusy] = useState(false);
  const [error, setError] = useState<Error>();

  useLayoutEffect(() => {
    const element = dialog.current;
    element?.showModal();
    // Enter must not confirm a destructive action by accident.
    element?.querySelector<HTMLElement>(`input, textarea:enabled, ${destructive ? "[name=dismiss]" : "[type=submit]"}`)?.focus();
    // Closing returns the focus to the button that opened the dialog.
    return () => element?.close();
  }, [destructive]);

  async function submit(event: Event) {
    event.preventDefault();
    if (busy || disabled) return;
    setBusy(true);
    setError(undefined);
    try {
      await perform();
      dialog.current?.close();
    } catch (failure) {
      setError(failure as Error);
      // The browser's Back button closes the dialog, but does not stop the action.
      if (!dialog.current?.open) notify(`${confirm} failed: ${(failure as Error).message}`, "warning");
    }
    setBusy(false);
    // A failed action may have taken effect in part.
    reloadAll();
  }

  return (
    <dialog ref={dialog} aria-labelledby={titleId} onClose={() => current.set(null)} onCancel={(event) => busy && event.preventDefault()}>
      <form onSubmit={submit}>
        <div class="dialog-body stack">
          <h2 id={titleId}>{title}</h2>
          {children}
          <div class="stack tight">
            <span class="label">On the command line</span>
            {command ? <Command text={command} /> : <p class="hint">There is no equivalent command.</p>}
          </div>
          {error && (
            <Callout tone="error" alert>
              <ErrorText error={error} />
            </Callout>
          )}
        </div>
        <div class="dialog-footer">
          <Button name="dismiss" disabled={busy} onClick={() => dialog.current?.close()}>
            Close
          </Button>
          <Button type="submit" kind={destructive ? "danger" : "primary"} disabled={disabled} aria-busy={busy}>
            {confirm}
          </Button>
        </div>
      </form>
    </dialog>
  );
}
