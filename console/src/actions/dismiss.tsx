// Dismisses a problem that describes past events.
import * as api from "../api/routes";
import type { Subscription } from "../api/types";
import { command } from "../lib/shell";
import { notify } from "../lib/toasts";
import { ActionButton, ActionDialog } from "../ui/dialog";

const recurrences = { dropped: "are dropped", dead_letters: "become dead letters", cursor_ahead: "may have been skipped" };

export function DismissButton({ subscription: { topic, name }, code }: { subscription: Subscription; code: keyof typeof recurrences }) {
  async function perform() {
    const { dismissed } = await api.dismissProblem(topic, name, code);
    notify(dismissed === false ? "The problem had already ended." : "Dismissed the problem.");
  }

  const line = command("subscription dismiss", [topic, name, code]);
  const dialog = (
    <ActionDialog title="Dismiss this problem?" confirm="Dismiss" command={line} perform={perform}>
      <p>This hides the problem from all users and alerts, and changes no message. It returns when further messages {recurrences[code]}.</p>
    </ActionDialog>
  );
  return (
    <ActionButton needs="dismissProblem" topic={topic} icon="check" dialog={dialog}>
      Dismiss
    </ActionButton>
  );
}
