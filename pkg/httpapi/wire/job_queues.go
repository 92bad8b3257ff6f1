package wire

// A job queue NAME is the topic NAME with the subscription JobQueueSubscription, and the topics that have these suffixes.
const (
	JobQueueSubscription = "workers"
	ResultsSuffix        = ".results"
	DeadLettersSuffix    = ".dead"
	CompletionSuffix     = ".done"
)

// JobQueueConfig is the body of PUT job-queue and POST job-queue/open. Omitted settings take a job queue's defaults at its
// creation, and are not compared with those of a queue that exists.
type JobQueueConfig struct {
	// Topic has the settings of the jobs' topic, and Subscription those of its workers.
	Topic        TopicConfig        `json:"topic,omitzero"`
	Subscription SubscriptionConfig `json:"subscription,omitzero"`
	// Backfill, if set, makes the queue a backfill.
	Backfill *BackfillConfig `json:"backfill,omitempty"`
}

// BackfillConfig identifies the fixed list of jobs of a backfill.
type BackfillConfig struct {
	// Jobs is the length of the list.
	Jobs uint64 `json:"jobs"`
	// Checksum is any text that changes with the list.
	Checksum string `json:"checksum"`
	// RetryOf names the backfill whose failures these jobs are. Its result and completion topics are then used.
	RetryOf string `json:"retry_of,omitempty"`
}

// JobQueue is the response to PUT job-queue and POST job-queue/open.
type JobQueue struct {
	Name            string `json:"name"`
	Subscription    string `json:"subscription"`
	ResultTopic     string `json:"result_topic,omitempty"`
	DeadLetterTopic string `json:"dead_letter_topic,omitempty"`
	CompletionTopic string `json:"completion_topic,omitempty"`
	// Backfill is set for a backfill, and RetryOf if that retries the failures of another.
	Backfill  bool   `json:"backfill,omitempty"`
	RetryOf   string `json:"retry_of,omitempty"`
	CreatedAt Time   `json:"created_at"`
	// Difference describes the settings of the request that are not in force. It is also in HeaderWarning, unless NeedsUpdate is set.
	Difference string `json:"difference,omitempty"`
	// NeedsUpdate asks the caller of POST job-queue/open to send the same settings to PUT job-queue, which IAM may refuse.
	NeedsUpdate bool `json:"needs_update,omitempty"`
}

// JobQueueStatus is the response to GET job-queue. The counts from NotSent to the totals add up to Jobs, unless the
// subscription was deleted.
type JobQueueStatus struct {
	JobQueue
	// State is one of the JobQueue constants.
	State string `json:"state"`
	// Paused is set if the subscription or its topic is paused.
	Paused bool `json:"paused,omitempty"`
	// EndedAt is when the end was announced.
	EndedAt Time `json:"ended_at,omitzero"`
	// Round is the round that has ended. It is above 1 after a seek, and the totals then cover only that round.
	Round uint64 `json:"round,omitempty"`

	Jobs uint64 `json:"jobs"`
	// NotSent counts the jobs of a backfill's list that are not stored yet.
	NotSent uint64 `json:"not_sent"`
	// Waiting includes the jobs that are delayed or wait for a retry.
	Waiting uint64 `json:"waiting"`
	// WaitingMore is set if the count of delayed jobs has reached its limit. Waiting and Jobs are then lower bounds.
	WaitingMore bool   `json:"waiting_more,omitempty"`
	Running     uint64 `json:"running"`
	Totals
	Pace

	// Retries has the backfill that has retried the failures, the retry of that, and so on.
	Retries []BackfillRetry `json:"retries,omitempty"`
	// Failures is absent if the caller may not see the dead-letter topic.
	Failures *JobFailures `json:"failures,omitempty"`

	Problems []Problem `json:"problems,omitempty"`
}

// BackfillRetry summarizes the JobQueueStatus of a backfill that retries the failures of another.
type BackfillRetry struct {
	Name         string `json:"name"`
	State        string `json:"state"`
	Jobs         uint64 `json:"jobs"`
	Succeeded    uint64 `json:"succeeded"`
	DeadLettered uint64 `json:"dead_lettered"`
}

// JobFailures locates the jobs whose latest outcome is a failure: the dead letters in Topic that come from SourceTopic. That is the
// queue itself, or the last retry that has taken over all failures before it.
type JobFailures struct {
	Jobs        uint64 `json:"jobs"`
	Topic       string `json:"topic"`
	SourceTopic string `json:"source_topic"`
}

// JobQueuePart says to which job queue a topic belongs.
type JobQueuePart struct {
	// Name is that of the queue.
	Name string `json:"name"`
	// Part is "jobs", "results", "dead" or "done".
	Part     string `json:"part"`
	Backfill bool   `json:"backfill,omitempty"`
}

// JobQueueSummary is what an overview has of a JobQueueStatus.
type JobQueueSummary struct {
	State    string `json:"state"`
	Backfill bool   `json:"backfill,omitempty"`
	// Jobs and NotSent are set only for a backfill.
	Jobs    uint64 `json:"jobs,omitempty"`
	NotSent uint64 `json:"not_sent,omitempty"`
	// Retried is set if another backfill has taken over the failures.
	Retried bool `json:"retried,omitempty"`
}

// The values of JobQueueStatus.State.
const (
	// JobQueueOpen means that the queue accepts jobs. A backfill is JobQueueSending instead, until all of its jobs are stored.
	JobQueueOpen    = "open"
	JobQueueSending = "sending"
	// JobQueueRunning means that the topic is sealed, and has unfinished jobs.
	JobQueueRunning  = "running"
	JobQueueFinished = "finished"
	// JobQueueCancelling is followed by JobQueueCancelled when the end is announced.
	JobQueueCancelling = "cancelling"
	JobQueueCancelled  = "cancelled"
	// JobQueueRemoving means that a removal was interrupted.
	JobQueueRemoving = "removing"
	// JobQueueSubscriptionDeleted means that it is no longer known which jobs have finished.
	JobQueueSubscriptionDeleted = "subscription_deleted"
)

// CancelResult is the response to POST jobs/{id}/cancel.
type CancelResult struct {
	// Cancelled is false if the cancel came too late, because the job had ended in another way. It is true for a repeat.
	Cancelled bool `json:"cancelled"`
	// Running says that a worker holds the cancelled job, so that its handler may not have stopped yet.
	Running bool `json:"running,omitempty"`
	// State is the job's JobResult.State afterwards.
	State string `json:"state"`
}

// RetryResult is the response to POST jobs/{id}/retry.
type RetryResult struct {
	// Retried is false unless this request has redriven the job, which must be JobDeadLettered.
	Retried bool `json:"retried"`
	// State is the job's JobResult.State afterwards.
	State string `json:"state"`
}

// The features of a subscription that workers act on, in HeaderFeatures and in the events of triggers.
const (
	// FeatureResults means that the subscription has a result topic, so that what a handler returns is its result.
	FeatureResults = "results"
	// FeatureJobs means that the subscription belongs to a job queue: its jobs can be cancelled, and report progress.
	FeatureJobs = "jobs"
	// FeatureCancelPoll accompanies FeatureJobs where requests are not billed. Workers then send ExtendRequest.Check every second.
	FeatureCancelPoll = "cancel-poll"
)
