// Pause, resume and purge, for a topic, a subscription or a queue.
import * as api from "../api/routes";
import { bytes, count, plural } from "../lib/format";
import { interval, usePolling } from "../lib/polling";
import { command } from "../lib/shell";
import { notify } from "../lib/toasts";
import { ActionButton, ActionDialog } from "../ui/dialog";
import { Async } from "../ui/layout";

/** A topic, or its subscription if one is given. */
interface Target {
  topic: string;
  subscription?: string;
}

function describe({ topic, subscription }: Target): string {
  if (subscription === api.queueSubscription) return `queue ${topic}`;
  return subscription ? `subscription ${subscription}` : `topic ${topic}`;
}

export function PauseButton({ paused, label, ...target }: Target & { paused?: boolean; label?: string }) {
  const verb = paused ? "resume" : "pause";
  const title = paused ? "Resume" : "Pause";
  const consumers = target.subscription ? "Consumers" : "The consumers of all its subscriptions";

  async function perform() {
    await (paused ? api.resume : api.pause)(target.topic, target.subscription);
    notify(`${title}d the ${describe(target)}.`);
  }

  const line = command(verb, [target.topic, target.subscription]);
  const dialog = (
    <ActionDialog title={`${title} the ${describe(target)}`} confirm={title} command={line} perform={perform}>
      <p>
        {paused
          ? `${consumers} receive messages again, unless the ${target.subscription ? "topic" : "subscription itself"} is paused too.`
          : `${consumers} receive no messages until you resume it. Producers can still send, and retention still applies.`}
      </p>
    </ActionDialog>
  );
  return (
    <ActionButton
      needs={verb + (target.subscription ? "Subscription" : "Topic")}
      topic={target.topic}
      icon={paused ? "play" : "pause"}
      dialog={dialog}
    >
      {label ?? title}
    </ActionButton>
  );
}

export function PurgeButton(target: Target) {
  return (
    <ActionButton
      needs={target.subscription ? "purgeSubscription" : "purgeTopic"}
      topic={target.topic}
      icon="trash"
      dialog={<Purge {...target} />}
    >
      Purge
    </ActionButton>
  );
}

async function purgeEffect({ topic, subscription }: Target) {
  if (subscription) {
    const effect = await api.dryRunSubscription(topic, subscription, { purge: true });
    const { skipped, in_flight, delayed, topic_delayed = 0 } = effect;
    const bound = effect.topic_delayed_more ? "more than " : effect.upper_bound ? "up to " : "";
    const details = `${count(skipped - in_flight - delayed)} ready, ${count(in_flight)} in flight and ${count(delayed)} waiting for a retry`;
    if (effect.deletes) {
      return {
        amount: `This deletes ${bound}${plural(skipped + topic_delayed, "message")}`,
        details: `${count(topic_delayed)} delayed, ${details}`,
        rest: "It is the same as PurgeQueue in SQS, and cannot be undone.",
      };
    }
    return {
      amount: `This skips ${bound}${plural(skipped, "message")}`,
      details,
      rest: "The topic keeps the messages, and other subscriptions still receive them. Delayed messages are delivered when they are due.",
    };
  }
  const messages = await api.dryRunTopic(topic, { purge: true });
  return {
    amount: `This deletes ${messages.more ? "more than " : ""}${plural(messages.stored + messages.delayed, "message")}`,
    details: `${count(messages.stored)} stored (${bytes(messages.bytes)}) and ${count(messages.delayed)} delayed`,
    rest: "No subscription or reader will receive them. This cannot be undone.",
  };
}

function Purge(target: Target) {
  const effect = usePolling([target], () => purgeEffect(target), interval.slow);

  async function perform() {
    const result = await api.purge(target.topic, target.subscription);
    notify(`Purged ${result.purged_more ? "more than " : ""}${plural(result.purged, "message")}.`);
  }

  const line = command("purge", [target.topic, target.subscription]);
  return (
    <ActionDialog
      title={`Purge the ${describe(target)}?`}
      confirm="Purge"
      destructive
      disabled={!effect.data && !effect.error}
      command={line}
      perform={perform}
    >
      {effect.error && !effect.data && <p>The server could not count the messages. You can still purge them.</p>}
      <Async of={effect}>
        {({ amount, details, rest }) => (
          <>
            <p>
              <strong>{amount}</strong>: {details}. Messages that arrive before you confirm are purged too. Those in flight keep their
              claims, so their consumers are not stopped.
            </p>
            <p>{rest}</p>
          </>
        )}
      </Async>
    </ActionDialog>
  );
}
