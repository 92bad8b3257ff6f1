/** The TypeScript client for Spillway. Durations are in seconds, and fields are named as in the HTTP API. */
export { extendClaim, handOff } from "./async-job.js";
export { Client, type JobReference } from "./client.js";
export type { ClientOptions } from "./connection.js";
export { Consumer, type ConsumerHealth } from "./consumer.js";
export type { ConsumerOptions } from "./consumer-options.js";
export type { DelayedEdit, DelayedMessage, EditResult, NameOptions, ReplaceOptions } from "./delayed.js";
export {
  AuthError,
  CertificateError,
  ClaimLostError,
  ConflictError,
  HandlerTimeoutError,
  InvalidArgumentError,
  JobCancelledError,
  JobFailedError,
  JobRemovedError,
  JobUnknownError,
  NotFoundError,
  type RemovalReason,
  SpillwayError,
  TemporaryFolderError,
  ThrottledError,
  TooLargeError,
  UnavailableError,
  WaitTimeoutError,
  WrongDeploymentError,
} from "./errors.js";
export { type CancelResult, Job, type JobState, type JobStatus, type RetryResult } from "./job.js";
export { JobQueue, type JobQueueSettings } from "./job-queue.js";
export { type LambdaContext, lambdaHandler } from "./lambda.js";
export type { JobResult, LookupOptions } from "./lookup.js";
export type { Message } from "./messages.js";
export { type Middleware, SKIP } from "./middleware.js";
export { DeadLetter, Postpone, Retry } from "./outcomes.js";
export type { Sent } from "./outgoing.js";
export type { PeekOptions } from "./peek.js";
export { PriorityConsumer, type Source, SourceError } from "./priority.js";
export { Producer, type SendOptions } from "./producer.js";
export { DroppedError, read, type ReadMessage, type ReadOptions, RewoundError } from "./reader.js";
export type { FailedAttempt } from "./report.js";
export { Result, type ResultOptions } from "./result.js";
export type * from "./schemas.js";
export type { ReferenceOptions, UploadedObject } from "./sending.js";
export { type Credentials, type Signer, sigV4, type SigV4Options } from "./sigv4.js";
export { type Body, type Digest, digest, type FileBody, openFile } from "./sources.js";
export { useOpenTelemetry } from "./telemetry.js";
export type { TriggerOptions } from "./trigger.js";
export type { BatchResponse } from "./trigger-response.js";
export type { PresignedUpload, UploadOptions, UploadRequest } from "./upload.js";
export type { WaitOptions } from "./waiter.js";
export { type WebhookContext, WebhookHandler, type WebhookOptions } from "./webhook.js";
