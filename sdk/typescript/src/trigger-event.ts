// Decoding the event of a trigger, which has the format that SQS sends to Lambda.
import { toError } from "./errors.js";
import { type Features, parseFeatures } from "./features.js";
import { parseObject } from "./http.js";
import { platform, type Strings } from "./platform.js";
import type { Reference } from "./stored-body.js";
import type { ClaimedEntry } from "./subscription.js";
import { NAME } from "./validate.js";

/** The subscription of a queue that the SQS API has created. */
const SQS_SUBSCRIPTION = "sqs";
const MAX_JOB_TIMEOUT = 43_200;

/** One message of an event. */
export interface TriggerRecord {
  topic: string;
  subscription: string;
  entry: ClaimedEntry;
  features: Features;
  /** The message's key, if its subscription delivers the messages of a key in order. */
  orderingKey?: string;
}

export type JobRecord = TriggerRecord & { jobTimeout: number };

/** The event of a synchronous trigger is a batch, and that of an asynchronous trigger is one job. */
export type TriggerEvent = { batch: TriggerRecord[] } | { job: JobRecord };

type Attribute = { stringValue?: string; binaryValue?: string; dataType?: string };
type RawRecord = Partial<Record<"messageId" | "receiptHandle" | "body" | "eventSourceARN", string>> & {
  attributes?: Partial<Strings>;
  messageAttributes?: Record<string, Attribute | null>;
};

/** Throws an InvalidArgumentError, which quotes nothing of the event, unless a trigger can have sent it. */
export function parseEvent(event: unknown): TriggerEvent {
  const { Records: records, features: names } = (event ?? {}) as { Records?: (RawRecord | null)[]; features?: unknown };
  if (!Array.isArray(records) || records.length === 0) throw invalidEvent("it has no Records");
  const features = parseFeatures(Array.isArray(names) ? names : []);
  const batch = records.map((record) => parseRecord(record ?? {}, features));
  const timeout = records.map((record) => record?.attributes?.SpillwayJobTimeout).find((value) => value !== undefined);
  if (timeout === undefined) return { batch };
  const jobTimeout = Number(timeout);
  if (!(jobTimeout > 0 && jobTimeout <= MAX_JOB_TIMEOUT)) throw invalidEvent("its SpillwayJobTimeout is invalid");
  if (batch.length > 1) throw invalidEvent("it has a SpillwayJobTimeout and several records");
  return { job: { ...batch[0]!, jobTimeout } };
}

function parseRecord(record: RawRecord, features: Features): TriggerRecord {
  const attributes = record.attributes ?? {};
  const subscription = requireName("SpillwaySubscription", attributes.SpillwaySubscription);
  const topic = requireName("eventSourceARN", requireName("eventSourceARN", record.eventSourceARN).split(":")[5]);
  const createdAt = new Date(Number(attributes.SentTimestamp));
  if (Number.isNaN(createdAt.getTime())) throw invalidEvent("a record has no valid SentTimestamp");
  const { MessageGroupId: key, SpillwayKeyEncoding: keyEncoding = "" } = attributes;
  const entry: ClaimedEntry = {
    id: requireName("messageId", record.messageId),
    receipt: requireName("receiptHandle", record.receiptHandle),
    ...(keyEncoding === "base64" ? { key_base64: key } : { key }),
    ...parseBody(record.body, attributes.SpillwayBodyEncoding),
    headers: parseHeaders(record.messageAttributes ?? {}, subscription),
    dedup_id: attributes.MessageDeduplicationId,
    attempt: Number(attributes.ApproximateReceiveCount) || 1,
    last_attempt: attributes.SpillwayLastAttempt === "true",
    created_at: createdAt.toISOString(),
    claim_expires_at: "", // only needed with expires_at, which an event lacks too
  };
  return { topic, subscription, entry, features, orderingKey: attributes.SequenceNumber && key ? `${keyEncoding}/${key}` : undefined };
}

function parseBody(body: unknown, encoding?: string): Pick<ClaimedEntry, "body" | "body_base64" | "reference"> {
  if (typeof body !== "string") throw invalidEvent("a record has no body");
  if (!encoding) return { body };
  if (encoding === "base64") return { body_base64: body };
  if (encoding !== "reference") throw invalidEvent("a record has an unknown SpillwayBodyEncoding");
  const reference = parseObject(body);
  if (typeof reference?.url !== "string" || !(Number(reference.length) > 0)) throw invalidEvent("a record has an invalid reference");
  return { reference: reference as Reference };
}

/**
 * An attribute is binary for one of two reasons. An SQS client has sent it so, and the header holds it in base64. Or the header is
 * text with a character that SQS forbids. The event does not say which, so outside an SQS queue the value decides.
 */
function parseHeaders(attributes: Record<string, Attribute | null>, subscription: string): Strings {
  const toHeader = ({ stringValue = "", binaryValue, dataType }: Attribute): string => {
    if (!binaryValue) return stringValue;
    const mayBeText = subscription !== SQS_SUBSCRIPTION && dataType === "Binary";
    return (mayBeText ? forbiddenText(binaryValue) : undefined) ?? binaryValue;
  };
  return Object.fromEntries(Object.entries(attributes).map(([name, attribute]) => [name, toHeader(attribute ?? {})]));
}

/** Returns the decoded value if it is text that a string attribute of SQS cannot hold. */
function forbiddenText(base64: string): string | undefined {
  try {
    const text = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(platform.fromBase64(base64));
    return /[^\t\n\r -\uFFFD]/.test(text) ? text : undefined;
  } catch {
    return undefined;
  }
}

function requireName(field: string, value: unknown): string {
  if (!NAME[1](value)) throw invalidEvent(`a record has no valid ${field}`);
  return value as string;
}

function invalidEvent(reason: string): Error {
  return toError({ code: "invalid_argument", message: `the event is not from a Spillway trigger: ${reason}` });
}
