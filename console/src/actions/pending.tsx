// Release, retry, skip and dead-letter, for messages that are in flight or waiting for a retry.
import { useRef, useState } from "preact/hooks";
import * as api from "../api/routes";
import type { PendingAction, PendingMessage, PendingRequest, PendingState, Subscription } from "../api/types";
import { plural, sentence } from "../lib/format";
import { interval, usePolling } from "../lib/polling";
import { canRemoveMessages } from "../lib/session";
import { command } from "../lib/shell";
import { notify } from "../lib/toasts";
import { ActionButton, ActionDialog } from "../ui/dialog";
import { Async } from "../ui/layout";

const actions: Record<PendingAction, { verb: string; does: string; did: string; effect: string; only?: PendingState }> = {
  release: {
    verb: "Release",
    does: "releases",
    did: "Released",
    effect: "A released message can be claimed again at once. If its consumer is still working on it, it is processed twice.",
    only: "in_flight",
  },
  retry: {
    verb: "Retry",
    does: "retries",
    did: "Retried",
    effect: "The backoff ends, and consumers can claim again at once.",
    only: "waiting",
  },
  dead_letter: {
    verb: "Dead-letter",
    does: "dead-letters",
    did: "Dead-lettered",
    effect: "A dead letter moves to the dead-letter topic, from where you can redrive it later.",
  },
  skip: {
    verb: "Skip",
    does: "skips",
    did: "Skipped",
    effect: "A skipped message is not delivered again. It counts as acknowledged, or in a job queue as cancelled.",
  },
};

interface Props {
  subscription: Subscription;
  /** The message to act on. Without one, the action applies to all pending messages, or to all in the given state. */
  message?: PendingMessage;
  state?: PendingState;
  /** An action that the view offers in another way. */
  without?: PendingAction;
}

export function PendingButtons({ subscription, message, state = message?.state, without }: Props) {
  if (state === "ready") return null;
  const { in_flight, delayed } = subscription.status;
  const applicable = (Object.keys(actions) as PendingAction[]).filter((action) => {
    const { only = state } = actions[action];
    if (action === without || (state && only !== state)) return false;
    if (finishes(action) && !canRemoveMessages(subscription.topic)) return false;
    if (action === "dead_letter" && !subscription.config.dead_letter_topic) return false;
    // A message whose backoff has ended counts as ready, but can still be skipped or dead-lettered.
    return message || !actions[action].only || (only === "in_flight" ? in_flight : delayed) > 0;
  });
  return (
    <>
      {applicable.map((action) => {
        const { verb } = actions[action];
        const selection = message ? { ids: [message.id] } : { all: true, state };
        const dialog = <ChangePending subscription={subscription} wanted={{ action, ...selection }} behind={message?.behind} />;
        const text = `${verb}${message ? "" : " all"}${action === "retry" ? " now" : ""}`;
        return (
          <ActionButton
            key={action}
            needs="changePending"
            topic={subscription.topic}
            small
            dialog={dialog}
            label={message && `${text} ${message.id}`}
          >
            {text}
          </ActionButton>
        );
      })}
    </>
  );
}

/** Bounds the requests that list or count the messages before the user confirms. */
const maxCountRequests = 20;
/** The most IDs that one request may have. */
const maxIds = 1000;

const finishes = (action: PendingAction) => action === "skip" || action === "dead_letter";

/**
 * Narrows a request that would finish all pending messages, which would include those that healthy consumers claim
 * before the user confirms. It selects the messages that are pending now, or if they are too many, all in the fallback state.
 */
async function narrow(topic: string, name: string, request: PendingRequest, fallback: PendingRequest["state"]): Promise<PendingRequest> {
  const { action, all, state } = request;
  if (!all || !finishes(action)) return request;
  const ids: string[] = [];
  let cursor: string | undefined;
  for (let i = 0; i < maxCountRequests && ids.length <= maxIds; i++) {
    const page = await api.listPending(topic, name, { state, cursor, limit: maxIds });
    ids.push(...page.messages.map((message) => message.id));
    cursor = page.next_cursor;
    if (!cursor) break;
  }
  return cursor || ids.length === 0 || ids.length > maxIds ? { action, all, state: state ?? fallback } : { action, ids, state };
}

interface ChangeProps {
  subscription: Subscription;
  wanted: PendingRequest;
  /** The message for which the selected one waits in its consumer. */
  behind?: string;
}

function ChangePending({ subscription: { topic, name, status }, wanted, behind }: ChangeProps) {
  const { action } = wanted;
  const { verb, does, did, effect } = actions[action];
  const [progress, setProgress] = useState(0);
  const fallback = status.delayed === 0 && status.in_flight > maxIds ? "in_flight" : "waiting";
  const narrowed = useRef<PendingRequest>(undefined);

  async function run(request: PendingRequest, dryRun: boolean) {
    let result = await api.changePending(topic, name, { ...request, dry_run: dryRun });
    for (let requests = 1; result.next_cursor && (!dryRun || requests < maxCountRequests); requests++) {
      if (!dryRun) setProgress(result.changed);
      const next = await api.changePending(topic, name, { ...request, dry_run: dryRun, cursor: result.next_cursor });
      result = { ...next, changed: result.changed + next.changed };
    }
    return result;
  }
  const preview = usePolling(
    [topic, name, wanted],
    async () => {
      narrowed.current ??= await narrow(topic, name, wanted, fallback);
      return run(narrowed.current, true);
    },
    interval.slow,
  );
  const request = narrowed.current ?? { ...wanted, state: wanted.all && finishes(action) ? (wanted.state ?? fallback) : wanted.state };

  async function perform() {
    const { changed, unchanged } = await run(request, false);
    if (changed === 0 && unchanged?.[0]) throw new Error(`Nothing was changed: ${unchanged[0].reason}`);
    notify(`${did} ${plural(changed, "message")}.`);
  }

  const hyphenated = (word?: string) => word?.replace("_", "-");
  const line = command(`pending ${hyphenated(action)}`, [topic, name, ...(request.ids ?? [])], {
    all: request.all,
    state: hyphenated(request.state),
  });
  return (
    <ActionDialog
      title={`${verb} ${wanted.ids ? `message ${wanted.ids[0]}` : "all messages"}?`}
      confirm={verb}
      destructive={finishes(action)}
      disabled={!preview.data?.changed && !preview.data?.next_cursor}
      command={line}
      perform={perform}
    >
      <Async of={preview}>
        {({ changed, unchanged, next_cursor }) => (
          <>
            <p>
              <strong>
                This {does} {next_cursor && "at least "}
                {plural(changed, "message")}.
              </strong>{" "}
              {changed > 0 || next_cursor ? effect : sentence(unchanged?.[0]?.reason ?? "No message is in that state any more.")}
            </p>
            {request.all && changed > 0 && (
              <p>
                It applies to all messages that are {(request.state ?? actions[action].only)?.replace("_", " ")} when you confirm, including
                later ones.{" "}
                {request.state !== wanted.state && `For more than ${plural(maxIds, "message")}, an action covers one state at a time.`}
              </p>
            )}
            {finishes(action) && behind && (
              <p>This message has not started, and holds nothing back. It waits for message {behind} of its key.</p>
            )}
            {finishes(action) && !behind && request.state !== "waiting" && (
              <p>If a message is in flight by then, its consumer may still be working on it while the next message of its key starts.</p>
            )}
          </>
        )}
      </Async>
      {progress > 0 && <p role="status">{`${did} ${plural(progress, "message")} so far…`}</p>}
    </ActionDialog>
  );
}
