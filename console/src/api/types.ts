// The types of the HTTP API. schemas.ts is generated from docs/openapi.yaml; this file adds shorter names and common parts.
import type * as api from "./schemas";

export type * from "./schemas";

export type Topic = api.TopicStatus;
export type Subscription = api.SubscriptionStatus;
export type JobQueue = api.JobQueueStatus;
export type SegmentEvent = api.Event;
export type NewMessage = api.MessageIn;
export type DelayedPatch = Pick<NewMessage, "body" | "headers" | "delay"> & { if_version?: string };
export type PendingAction = api.PendingRequest["action"];
export type PendingState = api.PendingMessage["state"];

/** The console selects headers only by their values. */
export type RedriveRequest = api.RedriveRequest & { filter?: { headers?: Record<string, string> } };

export type ErrorBody = Pick<api.Error, "code" | "message">;
export type Page = Pick<api.MessageList, "next_cursor">;

/** A key is in base64 if it is not valid UTF-8. */
export type Keyed = Pick<api.Message, "key" | "key_base64">;

/** `delayed` counts the messages that wait for a retry, as opposed to the delayed messages of a topic. */
export type Counts = Pick<api.SubscriptionCounts, "ready" | "ready_is_upper_bound" | "in_flight" | "delayed" | "oldest_age" | "problems">;
