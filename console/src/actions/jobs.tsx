// Cancels and retries one job of a job queue.
import * as api from "../api/routes";
import { command } from "../lib/shell";
import { notify } from "../lib/toasts";
import { ActionButton, ActionDialog } from "../ui/dialog";

interface Props {
  queue: string;
  id: string;
}

export function CancelJobButton({ queue, id, inRow }: Props & { inRow?: boolean }) {
  async function perform() {
    const { cancelled, running } = await api.cancelJob(queue, id);
    if (!cancelled) throw new Error("The job has already ended, so nothing was changed.");
    notify(running ? "Cancelled the job. Its handler is told to stop." : "Cancelled the job.");
  }

  const dialog = (
    <ActionDialog
      title={`Cancel job ${id}?`}
      confirm="Cancel job"
      destructive
      command={command("job cancel", [queue, id])}
      perform={perform}
    >
      <p>
        <strong>This ends the job for good.</strong> It gets no further attempt and no result. A running handler is told to stop, but what
        it has done so far is not undone.
      </p>
    </ActionDialog>
  );
  return (
    <ActionButton needs="cancelJob" topic={queue} small dialog={dialog} label={inRow ? `Cancel ${id}` : undefined}>
      {inRow ? "Cancel" : "Cancel job"}
    </ActionButton>
  );
}

export function RetryJobButton({ queue, id }: Props) {
  async function perform() {
    if (!(await api.retryJob(queue, id)).retried) throw new Error("The job is no longer a failed one, so nothing was changed.");
    notify("The job is queued again.");
  }

  const dialog = (
    <ActionDialog title={`Retry job ${id}?`} confirm="Retry job" command={command("job retry", [queue, id])} perform={perform}>
      <p>The job moves to the end of the queue, with all of its attempts and without its progress. It keeps its ID.</p>
    </ActionDialog>
  );
  return (
    <ActionButton needs="retryJob" topic={queue} small kind="primary" icon="redrive" dialog={dialog}>
      Retry job
    </ActionButton>
  );
}
