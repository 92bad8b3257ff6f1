// Dismisses a problem that describes past events.
import * as api from "../api/routes";
import type { Subscription } from "../api/types";
import { command } from "../lib/shell";
import { notify } from "../lib/toasts";
import { ActionButton, ActionDialog } from "../ui/dialog";

const recurrences = { dropped: "are dropped", dead_letters: "become dead letters", cursor_ahead: "may have been skipped" };

export function DismissButton({ subscription: { topic, name }, code }: { subscription: Subscription; code: keyof typeof recurrences }) {
  const line = command("subscription dismiss", [topic, name, code]);
  return (
    <ActionButton
      needs="dismissProblem"
      topic={topic}
      icon="check"
      dialog={dialog(line, recurrences[code], () => api.dismissProblem(topic, name, code))}
    >
      Dismiss
    </ActionButton>
  );
}

export function DismissGroupLossButton({ topic, group }: { topic: string; group: string }) {
  const line = command("group dismiss", [topic, group, "group_dropped"]);
  return (
    <ActionButton
      needs="dismissGroupProblem"
      topic={topic}
      icon="check"
      dialog={dialog(line, recurrences.dropped, () => api.dismissGroupProblem(topic, group, "group_dropped"))}
    >
      Dismiss
    </ActionButton>
  );
}

function dialog(line: string, recurrence: string, dismiss: () => Promise<{ dismissed?: boolean }>) {
  async function perform() {
    const { dismissed } = await dismiss();
    notify(dismissed === false ? "The problem had already ended." : "Dismissed the problem.");
  }

  return (
    <ActionDialog title="Dismiss this problem?" confirm="Dismiss" command={line} perform={perform}>
      <p>This hides the problem from all users and alerts, and changes no message. It returns when further messages {recurrence}.</p>
    </ActionDialog>
  );
}
