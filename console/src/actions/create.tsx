// The dialogs that create a topic, a subscription or an SQS queue.
import * as api from "../api/routes";
import type { SubscriptionConfig, TopicConfig } from "../api/types";
import { navigate, subscriptionHref, topicHref } from "../lib/router";
import { command, pairs, seconds } from "../lib/shell";
import { notify } from "../lib/toasts";
import { ActionDialog } from "../ui/dialog";
import { Field, optionalNumber, useFields } from "../ui/form";

const day = 86_400;
const namePattern = "[\\w\\-]+(\\.[\\w\\-]+)*";
const nameHint = "Letters, digits, hyphens and underscores, with dots between parts.";

const topicCommand = (name: string, config: TopicConfig) =>
  command("topic create", [name || "NAME"], {
    delays: config.delays,
    "dedup-window": seconds(config.dedup_window),
    "retention-age": config.retention?.age ? `${config.retention.age / day}d` : undefined,
    "retention-consumed": seconds(config.retention?.consumed),
    attribute: pairs(config.attributes),
  });

const subscriptionCommand = (topic: string, name: string, config: SubscriptionConfig) =>
  command("subscription create", [topic || "NAME", name || "NAME"], {
    ordering: config.ordering,
    "visibility-timeout": seconds(config.visibility_timeout),
    "dead-letter-topic": config.dead_letter_topic,
    "max-deliveries": config.max_deliveries,
    "max-in-flight": config.max_in_flight,
    fair: config.fair,
    "result-topic": config.result_topic,
    "completion-topic": config.completion_topic,
  });

const deliveryDefaults = { name: "", ordering: "", timeout: "", deadLetters: "", deliveries: "5" };

function deliveryConfig(fields: typeof deliveryDefaults): SubscriptionConfig {
  return {
    ordering: fields.ordering ? "key" : undefined,
    visibility_timeout: optionalNumber(fields.timeout),
    ...(fields.deadLetters && { dead_letter_topic: fields.deadLetters, max_deliveries: Number(fields.deliveries) }),
  };
}

function notifyCreation(resource: string, created: boolean) {
  if (created) notify(`Created the ${resource}.`);
  else notify(`The ${resource} already exists and is unchanged.`, "warning");
}

export function CreateTopic() {
  const [{ name, days }, bind] = useFields({ name: "", days: "" });
  const config: TopicConfig = { retention: days ? { age: Number(days) * day } : undefined };

  async function perform() {
    notifyCreation(`topic ${name}`, await api.createTopic(name, config));
    navigate(topicHref(name));
  }

  return (
    <ActionDialog title="Create a topic" confirm="Create topic" command={topicCommand(name, config)} perform={perform}>
      <Field label="Name" required pattern={namePattern} placeholder="shop.orders" hint={nameHint} {...bind("name")} />
      <div class="field-row">
        <Field label="Retention in days" type="number" min={1} placeholder="Server default" {...bind("days")} />
      </div>
    </ActionDialog>
  );
}

export function CreateSubscription({ topic }: { topic: string }) {
  const [fields, bind] = useFields({ ...deliveryDefaults, results: "", completion: "" });
  const config = { ...deliveryConfig(fields), result_topic: fields.results || undefined, completion_topic: fields.completion || undefined };

  async function perform() {
    notifyCreation(`subscription ${fields.name}`, await api.createSubscription(topic, fields.name, config));
    navigate(subscriptionHref(topic, fields.name));
  }

  const line = subscriptionCommand(topic, fields.name, config);
  return (
    <ActionDialog title="Create a subscription" confirm="Create subscription" command={line} perform={perform}>
      <p>The subscription receives every message of {topic}, beginning with the oldest.</p>
      <Field label="Name" required pattern={namePattern} placeholder="billing" hint={nameHint} {...bind("name")} />
      <div class="field-row">
        <Field label="Ordering" options={{ None: "", "By key": "key" }} {...bind("ordering")} />
        <Field label="Visibility timeout in seconds" type="number" min={1} placeholder="30" {...bind("timeout")} />
        <Field label="Dead-letter topic" placeholder="None" {...bind("deadLetters")} />
        <Field label="Maximum deliveries" type="number" min={1} required disabled={!fields.deadLetters} {...bind("deliveries")} />
        <Field label="Result topic" placeholder="None" {...bind("results")} />
        <Field label="Completion topic" placeholder="None" hint="It cannot be changed later." {...bind("completion")} />
      </div>
    </ActionDialog>
  );
}

/** Creates the same topic and subscription as CreateQueue in internal/transport/sqsapi. */
export function CreateQueue() {
  const [fields, bind] = useFields({ ...deliveryDefaults, days: "4" });
  const { name, deadLetters } = fields;
  const fifo = name.endsWith(".fifo");
  const mixesKinds = deadLetters !== "" && deadLetters.endsWith(".fifo") !== fifo;
  const topic: TopicConfig = {
    attributes: { "created-by": api.queueSubscription },
    retention: { age: Number(fields.days) * day, consumed: 3600 },
    ...(fifo ? { dedup_window: 300 } : { delays: "allowed" }),
  };
  const subscription = { ...deliveryConfig({ ...fields, ordering: fifo ? "key" : "" }), max_in_flight: 120_000, fair: true };

  async function perform() {
    if (mixesKinds) throw new Error("Both queues must be FIFO queues, or both standard queues.");
    if (deadLetters) {
      await api.getSubscription(deadLetters, api.queueSubscription).catch((error) => {
        throw error.status === 404 ? new Error(`There is no queue named ${deadLetters}. Create the dead-letter queue first.`) : error;
      });
    }
    // Both requests are idempotent, so submitting again completes a queue whose second request failed.
    await api.createTopic(name, topic);
    notifyCreation(`queue ${name}`, await api.createSubscription(name, api.queueSubscription, subscription));
    navigate(subscriptionHref(name, api.queueSubscription));
  }

  // As the button does, the command creates nothing unless the dead-letter queue exists.
  const check = deadLetters && `${command("subscription show", [deadLetters, api.queueSubscription])} >/dev/null`;
  const steps = [check, topicCommand(name, topic), subscriptionCommand(name, api.queueSubscription, subscription)];
  const line = mixesKinds ? "" : steps.filter(Boolean).join(" &&\n");
  const hint = "Up to 80 letters, digits, hyphens and underscores. End the name with .fifo for a FIFO queue.";
  return (
    <ActionDialog title="Create an SQS queue" confirm="Create queue" command={line} perform={perform}>
      <Field label="Name" required pattern="[\w\-]{1,80}|[\w\-]{1,75}\.fifo" placeholder="jobs" hint={hint} {...bind("name")} />
      <div class="field-row">
        <Field label="Retention in days" type="number" min={1} max={14} required {...bind("days")} />
        <Field label="Visibility timeout in seconds" type="number" min={1} max={43_200} placeholder="30" {...bind("timeout")} />
        <Field label="Dead-letter queue" placeholder="None" {...bind("deadLetters")} />
        <Field label="Maximum receives" type="number" min={1} max={1000} required disabled={!deadLetters} {...bind("deliveries")} />
      </div>
    </ActionDialog>
  );
}
