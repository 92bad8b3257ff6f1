package wire

import "encoding/json"

// ResultIn is the result of one job, in the request that acknowledges the job. At most one of Body, BodyBase64 and Object is
// set. With none, the body is empty.
type ResultIn struct {
	// Receipt is one of the request's receipts, and names one message.
	Receipt    string `json:"receipt"`
	Body       Text   `json:"body,omitzero"`
	BodyBase64 Text   `json:"body_base64,omitzero"`
	// Object was uploaded with ExtendRequest.Upload. Size and Checksum, if set, must match it.
	Object   string            `json:"object,omitempty"`
	Size     *int64            `json:"size,omitempty"`
	Checksum string            `json:"checksum,omitempty"`
	Headers  map[string]string `json:"headers,omitempty"`
}

// JobResult is the response to GET results/{id}, and without Result to GET jobs/{id}.
type JobResult struct {
	// State is JobPending, JobSucceeded, JobDeadLettered, JobCancelled, JobRemoved or JobFinished.
	State string `json:"state"`
	// Phase is set for JobPending: PhaseDelayed, PhaseQueued, PhaseRunning or PhaseRetrying.
	Phase string `json:"phase,omitempty"`
	// Key is the job's key, or KeyBase64 if that is not UTF-8.
	Key       string `json:"key,omitempty"`
	KeyBase64 string `json:"key_base64,omitempty"`
	// Attempts counts the deliveries since the job's send or latest redrive, including one that is running.
	Attempts uint32 `json:"attempts,omitempty"`
	// Reason is why the job was dead-lettered, or why the last attempt of a pending job failed. For JobRemoved, it is
	// RemovedPurged, RemovedSkipped or RemovedExpired, if that is known.
	Reason string `json:"reason,omitempty"`
	// Progress is the last value that a handler has reported.
	Progress json.RawMessage `json:"progress,omitempty"`
	// DueAt is when a job that is delayed or retrying can be claimed.
	DueAt Time `json:"due_at,omitzero"`
	// SubmittedAt is when the job was sent, StartedAt when its running attempt began, and EndedAt when it ended. Each is absent if it is unknown.
	SubmittedAt Time `json:"submitted_at,omitzero"`
	StartedAt   Time `json:"started_at,omitzero"`
	EndedAt     Time `json:"ended_at,omitzero"`
	// MessageID is the ID of the job's current message. A delayed job has none until it is due, and a retry changes it.
	MessageID string `json:"message_id,omitempty"`
	// DeadLetter is where a failed job's input and stack trace are, if the caller may see that topic.
	DeadLetter *DeadLetterLocation `json:"dead_letter,omitempty"`
	// Result is set for JobSucceeded, if the job has one that is still kept.
	Result *Message `json:"result,omitempty"`
	// Detail says why a job that has ended has no result, if that is not plain. It is text for people, and its wording may change.
	Detail string `json:"detail,omitempty"`
}

// JobWait is the response to GET results/wait and GET jobs/wait.
type JobWait struct {
	// Jobs has the jobs that are no longer pending, or as many of them as fit.
	Jobs []EndedJob `json:"jobs"`
	// More means that Jobs is full, so that other jobs may have ended too.
	More bool `json:"more,omitempty"`
	// RetryAfter is how many seconds the client should pause before it asks for the other jobs again.
	RetryAfter float64 `json:"retry_after,omitempty"`
}

// EndedJob has either the state of a job, or an error that concerns only its ID.
type EndedJob struct {
	// ID is as in the request.
	ID    string     `json:"id"`
	Job   *JobResult `json:"job,omitempty"`
	Error *Error     `json:"error,omitempty"`
}

// The values of JobResult.State.
const (
	// JobPending means that the job is delayed, waiting or running.
	JobPending = "pending"
	// JobSucceeded means that the job was acknowledged. Outside a job queue, it also has a result.
	JobSucceeded = "succeeded"
	// JobDeadLettered means that the job was moved to the dead-letter topic.
	JobDeadLettered = "dead_lettered"
	// JobCancelled means that the job was cancelled. It has neither a result nor a dead letter.
	JobCancelled = "cancelled"
	// JobRemoved means that a job of a job queue was purged, skipped by a seek, or has expired.
	JobRemoved = "removed"
	// JobFinished, which no job queue has, means that the job has ended and no result can be found: it was acknowledged without
	// one or removed, or its result is no longer kept.
	JobFinished = "finished"
)

// The values of JobResult.Reason for JobRemoved.
const (
	RemovedPurged  = "purged"
	RemovedSkipped = "skipped"
	RemovedExpired = "expired"
)

// The values of JobResult.Phase.
const (
	PhaseDelayed = "delayed"
	PhaseQueued  = "queued"
	PhaseRunning = "running"
	// PhaseRetrying means that an attempt has failed, and that the next has not begun.
	PhaseRetrying = "retrying"
)

// The values of SubscriptionStatus.ResultBlocked, besides those of SubscriptionStatus.DeadLetterBlocked.
const (
	// ResultTopicFull means that the result topic has reached its backlog limit.
	ResultTopicFull = "full"
	// ResultStorageFull means that the storage has no room for the results of running jobs. Claims still deliver.
	ResultStorageFull = "storage_full"
)

// Totals counts the finished jobs of a subscription's current round.
type Totals struct {
	// Succeeded counts the jobs that a worker or a trigger has acknowledged, with or without a result.
	Succeeded    uint64 `json:"succeeded"`
	DeadLettered uint64 `json:"dead_lettered"`
	// Cancelled counts the cancelled jobs of a job queue.
	Cancelled uint64 `json:"cancelled,omitempty"`
	// Removed counts the jobs that have left in any other way: expired, filtered, dropped, purged, skipped or moved by a redrive.
	Removed uint64 `json:"removed"`
}

// Completion announces that a subscription of a sealed topic has finished all jobs of a round. It is the body of the message in
// the completion topic, and part of the subscription's status.
type Completion struct {
	Topic        string `json:"topic"`
	Subscription string `json:"subscription"`
	// Round is 1 at first, and increases with each seek.
	Round uint64 `json:"round"`
	// Jobs is the sum of the totals.
	Jobs        uint64 `json:"jobs"`
	Totals      Totals `json:"totals"`
	AnnouncedAt Time   `json:"announced_at"`
}
