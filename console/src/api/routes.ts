// One function for each route that the console calls, named after its operationId.
import { create, type Query, request } from "./request";
import type * as T from "./types";

/** The subscription that makes a topic an SQS queue. */
export const queueSubscription = "sqs";

/** The subscription that runs the jobs of a job queue. */
export const jobQueueSubscription = "workers";

/** The headers that the server adds to a dead letter. */
export const deadLetterHeader = {
  reason: "spillway-dead-letter-reason",
  stackTrace: "spillway-dead-letter-stack-trace",
  topic: "spillway-dead-letter-source-topic",
  id: "spillway-dead-letter-source-id",
  subscription: "spillway-dead-letter-subscription",
  attempts: "spillway-dead-letter-attempts",
  snsTopic: "sqs:sns-topic",
};

/** The headers with which a result names its job. */
export const resultHeader = { topic: "spillway-result-source-topic", id: "spillway-result-source-id" };

/** The header with which a result or a dead letter gives the ID of its job. */
export const jobIdHeader = "spillway-job-id";

/** Lists show only the beginning of each body. */
const preview = { body_bytes: 200, limit: 50 };

const get = <R>(path: string[], query?: Query) => request<R>("GET", path, { query });
/** The progress of a job is JSON that its handler wrote. */
const getWithProgress = <R>(path: string[], query?: Query) => request<R>("GET", path, { query, exact: true });
const at = (topic: string, ...rest: string[]) => ["topics", topic, ...rest];
/** The path of a topic, or of its subscription if one is given. */
const target = (topic: string, subscription?: string) => (subscription ? at(topic, "subscriptions", subscription) : at(topic));

export const getIdentity = () => get<T.Identity>(["identity"]);
export const listServers = () => get<T.ServerList>(["servers"]);
export const getOverview = (query: Query) => get<T.Overview>(["overview"], query);

export const getTopic = (topic: string) => get<T.Topic>(at(topic));
export const createTopic = (topic: string, body: T.TopicConfig) => create(at(topic), body);
export const listSegments = (topic: string, query: Query) => get<T.Page & { segments: T.Segment[] }>(at(topic, "segments"), query);
export const listEvents = (topic: string) => get<{ events: T.SegmentEvent[] }>(["events"], { topic, limit: 8 });
export const listTriggers = (topic: string, cursor?: string) => get<T.Page & { triggers: T.Trigger[] }>(at(topic, "triggers"), { cursor });
export const listSchedules = (topic: string, cursor?: string) =>
  get<T.Page & { schedules: T.Schedule[] }>(at(topic, "schedules"), { cursor });
export const listReaderGroups = (topic: string, cursor?: string) =>
  get<T.Page & { groups: { name: string }[] }>(at(topic, "readers"), { cursor, limit: 10 });
export const getReaderGroup = (topic: string, group: string) => get<T.ReaderGroup>(at(topic, "readers", group));

export const listSubscriptions = (topic: string) => get<{ subscriptions: Omit<T.Subscription, "status">[] }>(at(topic, "subscriptions"));
export const getSubscription = (topic: string, name: string) => get<T.Subscription>(target(topic, name));
export const createSubscription = (topic: string, name: string, body: T.SubscriptionConfig) =>
  create(at(topic, "subscriptions", name), body);
export const updateSubscription = (topic: string, name: string, body: T.SubscriptionPatch) =>
  request("PATCH", at(topic, "subscriptions", name), { body });
export const listPending = (topic: string, name: string, query: Query) =>
  getWithProgress<T.Page & { messages: T.PendingMessage[] }>([...target(topic, name), "pending"], { limit: 25, ...query });
export const changePending = (topic: string, name: string, body: T.PendingRequest) =>
  request<T.PendingResult>("POST", [...target(topic, name), "pending"], { body });

export const pause = (topic: string, subscription?: string) => request("POST", [...target(topic, subscription), "pause"]);
export const resume = (topic: string, subscription?: string) => request("POST", [...target(topic, subscription), "resume"]);
export const dismissProblem = (topic: string, subscription: string, code: string) =>
  request<T.Subscription>("POST", [...target(topic, subscription), "dismiss"], { body: { code } });
export const dismissGroupProblem = (topic: string, group: string, code: string) =>
  request<T.ReaderGroup>("PUT", [...at(topic, "readers", group), "dismissal"], { body: { code } });
export const purge = (topic: string, subscription?: string) =>
  request<{ purged: number; purged_more?: boolean }>("POST", [...target(topic, subscription), "purge"]);
export const dryRunTopic = (topic: string, body: T.TopicChange) => request<T.TopicEffect>("POST", at(topic, "dry-run"), { body });
export const dryRunSubscription = (topic: string, name: string, body: T.SubscriptionChange) =>
  request<T.SubscriptionEffect>("POST", [...target(topic, name), "dry-run"], { body });

export const peek = (topic: string, query: Query) => get<T.MessageList>(at(topic, "messages"), { ...preview, ...query });
export const getMessage = (topic: string, id: string, body_bytes: number) => get<T.Message>(at(topic, "messages", id), { body_bytes });
/** A message ID has two parts, and the ID of a delayed message has three. */
export const isDelayedId = (id: string) => id.split("-").length > 2;
export const getDownload = (topic: string, id: string) =>
  get<T.Message>(at(topic, isDelayedId(id) ? "delayed" : "messages", id), { download: "true" });
export const getMessageStatus = (topic: string, name: string, id: string) => get<T.MessageStatus>([...target(topic, name), "messages", id]);
export const produce = (topic: string, message: T.NewMessage, idempotencyKey: string) =>
  request<{ results: [T.ProduceResult] }>("POST", at(topic, "messages"), {
    body: { messages: [message] },
    headers: { "Idempotency-Key": idempotencyKey },
  });

export const getJobQueue = (topic: string) => get<T.JobQueue>(at(topic, "job-queue"));
export const getJob = (topic: string, id: string) => getWithProgress<T.JobResult>(at(topic, "jobs", id));
export const getResult = (topic: string, id: string, query: Query) => get<T.JobResult>(at(topic, "results", id), query);
export const cancelJob = (topic: string, id: string) => request<T.CancelResult>("POST", at(topic, "jobs", id, "cancel"));
export const retryJob = (topic: string, id: string) => request<T.RetryResult>("POST", at(topic, "jobs", id, "retry"));

export const listDelayed = (topic: string, cursor?: string) => get<T.MessageList>(at(topic, "delayed"), { ...preview, cursor });
export const getDelayed = (topic: string, id: string, body_bytes: number) => get<T.Message>(at(topic, "delayed", id), { body_bytes });
export const editDelayed = (topic: string, id: string, body: T.DelayedPatch) =>
  request<T.Message>("PATCH", at(topic, "delayed", id), { body });
export const cancelDelayed = (topic: string, id: string) => request("DELETE", at(topic, "delayed", id));

export const listDeadLetters = (topic: string, query: Query) => get<T.MessageList>(at(topic, "dead-letters"), { ...preview, ...query });
export const listDeadLetterReasons = (topic: string, query: Query) => get<T.DeadLetterReasons>(at(topic, "dead-letters", "reasons"), query);
export const startRedrive = (topic: string, body: T.RedriveRequest) => request<T.Redrive>("POST", at(topic, "redrive"), { body });
export const dryRunRedrive = (topic: string, body: T.RedriveRequest, cursor?: string) =>
  request<T.RedriveEffect>("POST", at(topic, "dead-letters", "dry-run"), { body, query: { cursor } });
export const listRedrives = (topic: string) => get<{ redrives: T.Redrive[] }>(at(topic, "redrive"), { limit: 20 });
export const cancelRedrive = (topic: string, id: string) => request("DELETE", at(topic, "redrive", id));
