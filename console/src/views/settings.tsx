// The settings of a topic or a subscription. The console changes only the rate limits.
import type { ComponentChildren } from "preact";
import { ChangeRateLimits } from "../actions/rate-limits";
import * as api from "../api/routes";
import type { RateLimitSettings, Subscription, Topic } from "../api/types";
import { bytes, count, exactDuration, exactSize } from "../lib/format";
import { interval, usePolling } from "../lib/polling";
import { ActionButton } from "../ui/dialog";
import { Async, Card, Facts, Pairs } from "../ui/layout";
import { TopicLink } from "../ui/links";
import { Code, Time } from "../ui/text";

const or = (value: number | undefined, format: (n: number) => string, unset: string) => (value ? format(value) : unset);

const rateLimit = (limit?: RateLimitSettings) =>
  limit ? `${count(limit.deliveries)} every ${exactDuration(limit.period)}, with a burst of ${count(limit.burst)}` : "No limit";

const topicLink = (name?: string) => (name ? <TopicLink name={name} /> : "None");

function startOf(start: Subscription["config"]["start"]) {
  if (typeof start !== "string" || start === "earliest") return undefined;
  return start === "latest" ? "Latest (messages sent after its creation)" : <Time value={start} absolute />;
}

function Group({ title, facts, tools }: { title: string; facts: Record<string, ComponentChildren>; tools?: ComponentChildren }) {
  return (
    <Card title={title} tools={tools}>
      <div class="card-body">
        <Facts facts={facts} />
      </div>
    </Card>
  );
}

const HowToChange = ({ noun }: { noun: string }) => (
  <p class="muted">
    To change these settings, see <code>spillway help {noun} update</code>.
  </p>
);

export function TopicSettings({ topic }: { topic: Topic }) {
  const { config, scaling } = topic;
  const compacts = config.compaction === "latest_per_key";
  const retention = {
    "Maximum age": or(config.retention?.age, exactDuration, "No limit"),
    "Maximum size": or(config.retention?.bytes, exactSize, "No limit"),
    "Finished messages": or(config.retention?.consumed, (n) => `Dropped after ${exactDuration(n)}`, "Kept"),
    Compaction: compacts ? "Latest message per key" : "None",
    "Tombstone grace": compacts && or(config.tombstone_grace, exactDuration, "None"),
    "Compact unread messages": compacts && (config.compact_unread ? "Yes" : "No"),
    "Parquet files": config.files === "parquet" ? "Written" : "Not written",
    "Dropped so far": topic.dropped?.map((dropped) => `${count(dropped.messages)} (${dropped.reason})`).join(", "),
  };
  const messages = {
    "Maximum body size": or(config.max_message_bytes, exactSize, "Default"),
    "Maximum backlog": or(config.max_backlog_bytes, (n) => `${exactSize(n)} (${bytes(topic.backlog_bytes ?? 0)} used)`, "No limit"),
    Delays: config.delays === "allowed" || config.default_delay ? `Up to ${exactDuration(config.max_delay ?? 0)}` : "Ignored",
    "Default delay": or(config.default_delay, exactDuration, "None"),
    "Default time to live": or(config.default_ttl, exactDuration, "No limit"),
    "Deduplication window": or(config.dedup_window, exactDuration, "Off"),
    "Partition key": config.partition_key ? <Code value={config.partition_key} /> : "None",
  };
  const segments = {
    "Open segments": `${scaling.min_segments} to ${scaling.max_segments}`,
    "Target messages": `${count(scaling.target_messages_per_second)} per second and segment`,
    "Target bytes": `${exactSize(scaling.target_bytes_per_second)} per second and segment`,
  };
  const about = {
    ID: <Code value={topic.id} />,
    Created: <Time value={topic.created_at} absolute />,
    "Forked from": topic.fork && <TopicLink name={topic.fork.parent} />,
    Links: topic.links?.join(", "),
    Attributes: config.attributes && <Pairs pairs={Object.entries(config.attributes)} />,
  };
  return (
    <>
      <div class="columns">
        <Group title="Retention" facts={retention} />
        <Group title="Messages" facts={messages} />
        <Group title="Scaling" facts={segments} />
        <Group title="Topic" facts={about} />
      </div>
      <HowToChange noun="topic" />
    </>
  );
}

function QueueTopicSettings({ name }: { name: string }) {
  const loaded = usePolling([name], () => api.getTopic(name), interval.slow);
  return <Async of={loaded}>{(topic) => <TopicSettings topic={topic} />}</Async>;
}

/** withTopic adds the settings of the topic, for a queue that stands for both. */
export function SubscriptionSettings({ subscription, withTopic }: { subscription: Subscription; withTopic?: boolean }) {
  const { topic, name, config, created_at, sns } = subscription;
  const subscriber = sns && {
    Name: <Code value={name} />,
    Protocol: sns.protocol,
    Endpoint: <Code value={sns.endpoint} />,
    "Raw message delivery": sns.raw_message_delivery ? "Yes" : "No",
    "Filter policy": sns.filter_policy ? <Code value={sns.filter_policy} /> : "None",
    "Filter policy scope": sns.filter_policy && (sns.filter_policy_scope ?? "MessageAttributes"),
    "Dead-letter queue": sns.dead_letter_queue ?? "None",
  };
  const delivery = {
    Ordering: config.ordering === "key" ? "By key" : "None",
    "Visibility timeout": or(config.visibility_timeout, exactDuration, "Default"),
    "Maximum latency": or(config.max_latency, exactDuration, "Default (15m)"),
    "In flight per segment": or(config.max_in_flight, (n) => `At most ${count(n)}`, "Default"),
    "In flight per key": or(config.max_in_flight_per_key, (n) => `At most ${count(n)}`, "No limit"),
    "Fair between keys": config.fair ? "Yes" : "No",
    Filter: config.filter?.headers ? <Code value={JSON.stringify(config.filter.headers)} /> : "None",
    Start: startOf(config.start),
    Created: <Time value={created_at} absolute />,
  };
  const rateLimits = { Overall: rateLimit(config.rate_limit), "Per key": rateLimit(config.rate_limit_per_key) };
  const changeRateLimits = (
    <ActionButton small needs="updateSubscription" topic={topic} dialog={<ChangeRateLimits topic={topic} name={name} config={config} />}>
      Change limits
    </ActionButton>
  );
  const failures = {
    Backoff: config.backoff?.map(exactDuration).join(", ") || "None",
    "Backoff jitter": config.backoff_jitter ? `Up to ${Number((100 * config.backoff_jitter).toPrecision(12))}% shorter` : "None",
    "Maximum deliveries": or(config.max_deliveries, count, "No limit"),
    "Dead-letter topic": topicLink(config.dead_letter_topic),
  };
  const results = {
    "Result topic": topicLink(config.result_topic),
    "Lookup by job ID": or(config.result_lookup, (n) => `For ${exactDuration(n)}`, "Off"),
    "Completion topic": topicLink(config.completion_topic),
  };
  return (
    <>
      <div class="columns">
        {subscriber && <Group title="SNS subscriber" facts={subscriber} />}
        <Group title="Delivery" facts={delivery} />
        <Group title="Failures" facts={failures} />
        {!sns && <Group title="Results and completion" facts={results} />}
        <Group title="Rate limits" facts={rateLimits} tools={changeRateLimits} />
      </div>
      {sns ? (
        <p class="muted">To change these settings, call SetSubscriptionAttributes in the SNS API.</p>
      ) : (
        <HowToChange noun="subscription" />
      )}
      {withTopic && <QueueTopicSettings name={topic} />}
    </>
  );
}
