package wire

// Problem is a reason why a subscription does not deliver messages, or is about to lose some.
type Problem struct {
	// Code is one of the Problem constants. Later versions may add others.
	Code string `json:"code"`
	// Severity is SeverityError, SeverityWarning or SeverityInfo.
	Severity string `json:"severity"`
	// Cause says what is wrong, and Action what to do about it. Both are sentences for people. They never quote a
	// message's key, body or failure reason.
	Cause  string `json:"cause"`
	Action string `json:"action"`
	// Command is a command line that performs or begins the action, if there is one.
	Command string `json:"command,omitempty"`
	// Group is the reader group that has the problem, if one does.
	Group string `json:"group,omitempty"`
	// Messages is the number of affected messages, if it is known.
	Messages uint64 `json:"messages,omitempty"`
	// Since is when the problem began, if that is known.
	Since Time `json:"since,omitzero"`
	// Message is the message that causes the problem, if a single one does.
	Message *PendingMessage `json:"message,omitempty"`
	// Detail is the last error of a failing trigger, or the most common reason of dead letters.
	// It is absent unless the caller may read messages.
	Detail string `json:"detail,omitempty"`
	// HoldsDeadLetters is set on ProblemNoConsumer if the messages are dead letters, which wait for an operator rather than
	// a consumer.
	HoldsDeadLetters bool `json:"holds_dead_letters,omitempty"`
}

// The values of Problem.Severity.
const (
	// SeverityError means that messages are lost or about to be, or are late and will stay so until somebody acts.
	SeverityError = "error"
	// SeverityWarning means that messages were dead-lettered or are at risk, or that they are late but that may end by itself.
	SeverityWarning = "warning"
	// SeverityInfo marks an explanation of why messages wait. It does no harm by itself.
	SeverityInfo = "info"
)

// Harmful reports whether the problem is more than an explanation.
func (p Problem) Harmful() bool { return p.Severity != SeverityInfo }

// The values of Problem.Code.
const (
	// ProblemPaused means that the subscription or its topic is paused.
	ProblemPaused = "paused"
	// ProblemNoConsumer means that messages are ready, but nobody has claimed any lately.
	ProblemNoConsumer = "no_consumer"
	// ProblemInFlightLimit means that messages are ready, but max_in_flight messages are already claimed.
	ProblemInFlightLimit = "in_flight_limit"
	// ProblemKeyBlocked means that a failing message holds back the later messages of its key.
	ProblemKeyBlocked = "key_blocked"
	// ProblemBackoff means that failed messages wait for their next attempt.
	ProblemBackoff = "backoff"
	// ProblemDeadLetterUnusable means that the dead-letter topic accepts no messages.
	ProblemDeadLetterUnusable = "dead_letter_unusable"
	// ProblemResultTopicUnusable means that the subscription delivers nothing, because its result topic is full or accepts no messages.
	ProblemResultTopicUnusable = "result_topic_unusable"
	// ProblemCompletionTopicUnusable means that the end cannot be announced, because the completion topic accepts no messages.
	ProblemCompletionTopicUnusable = "completion_topic_unusable"
	// ProblemTriggerFailing means that the calls of the subscription's trigger fail.
	ProblemTriggerFailing = "trigger_failing"
	// ProblemJobsTimingOut means that the target of an asynchronous trigger accepts jobs, but does not settle them within the job timeout.
	ProblemJobsTimingOut = "jobs_timing_out"
	// ProblemJobInterrupted means that stops keep interrupting a message's handler. Such deliveries do not count, so it may never end.
	ProblemJobInterrupted = "job_interrupted"
	// ProblemBackfillInterrupted means that a backfill cannot end, because the command that sends, cancels or removes it has stopped.
	ProblemBackfillInterrupted = "backfill_interrupted"
	// ProblemUnreadable means that the stored data of messages, or of the subscription, is missing or damaged.
	ProblemUnreadable = "unreadable"
	// ProblemRetention means that retention is about to drop messages that the subscription has not finished.
	ProblemRetention = "retention"
	// ProblemWrongClock means that a wrong clock has stored times so far ahead that messages stay hidden, or that storage is
	// not freed.
	ProblemWrongClock = "wrong_clock"
	// ProblemDropped means that retention or an SNS subscriber's trigger has recently dropped messages that the subscription had not finished,
	// or that delayed messages have expired before they became visible.
	ProblemDropped = "dropped"
	// ProblemCursorAhead means that the subscription is beyond the end of a segment and skips new messages (an error), or that
	// this was recently repaired (a warning).
	ProblemCursorAhead = "cursor_ahead"
	// ProblemDeadLetters means that the subscription has recently moved messages to its dead-letter topic.
	ProblemDeadLetters = "dead_letters"
	// ProblemFallingBehind means that the consumers are working, but the backlog is old and will not be gone soon.
	ProblemFallingBehind = "falling_behind"
	// ProblemRateLimited means that messages wait because the consumers take all that a rate limit allows.
	ProblemRateLimited = "rate_limited"
	// ProblemRetentionKept means that a topic keeps a higher retention than a configuration file or stack declares, because the
	// lower one would have dropped unfinished messages.
	ProblemRetentionKept = "retention_kept"
	// ProblemBacklogFull means that the topic refuses sends, because the backlog has reached its max_backlog_bytes.
	ProblemBacklogFull = "backlog_full"
	// ProblemBacklogNearlyFull means that the backlog has reached 80% of the topic's max_backlog_bytes.
	ProblemBacklogNearlyFull = "backlog_nearly_full"
	// ProblemKeyHeld means that a message has been in flight for long, and holds back the later messages of its key or group.
	ProblemKeyHeld = "key_held"
	// ProblemMessageHeld means that a message has been in flight for longer than the subscription's max_latency.
	ProblemMessageHeld = "message_held"
	// ProblemHandlerOverdue means that a handler has ignored its timeout, and keeps its message and a slot of its consumer.
	ProblemHandlerOverdue = "handler_overdue"
	// ProblemRetentionHeld means that an old unfinished message keeps retention from dropping the finished ones behind it.
	ProblemRetentionHeld = "retention_held"
	// ProblemConsumerSilent means that a consumer holds messages, but has sent no request for minutes.
	ProblemConsumerSilent = "consumer_silent"
	// ProblemUnconfirmed means that the HTTP endpoint of an SNS subscription has not confirmed it.
	ProblemUnconfirmed = "unconfirmed"
	// ProblemGroupBehind means that a reader group has left messages unread for longer than its max_latency.
	ProblemGroupBehind = "group_behind"
	// ProblemGroupDropped means that messages were dropped before a reader group had read them.
	ProblemGroupDropped = "group_dropped"
	// ProblemScheduleFailing means that a schedule skips its occurrences, because the topic rejects them.
	ProblemScheduleFailing = "schedule_failing"
)

// DismissRequest is the body of a request to dismiss a problem.
type DismissRequest struct {
	// Code is ProblemDropped, ProblemDeadLetters or ProblemCursorAhead.
	Code string `json:"code"`
}

// GroupDismissRequest is the body of a request to dismiss a problem of a reader group.
type GroupDismissRequest struct {
	// Code is ProblemGroupDropped.
	Code string `json:"code"`
}
