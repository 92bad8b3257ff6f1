package wire

// MessageStatus says where one message stands in a subscription.
type MessageStatus struct {
	// ID is the message's current ID. It differs from that of the request after a promotion or a redrive that a lookup follows.
	ID string `json:"id"`
	// State is PendingReady, PendingInFlight, PendingWaiting, MessageFinished, MessageFiltered or MessageNotStored.
	State string `json:"state"`
	// Attempts counts the deliveries, including one that is in flight. Only a subscription with lookups knows those of a finished message.
	Attempts uint32 `json:"attempts,omitempty"`
	// Reason is why the last finished attempt failed. It is absent unless the caller may read messages.
	Reason string `json:"reason,omitempty"`
	// ClaimExpiresAt is set while the message is in flight.
	ClaimExpiresAt Time `json:"claim_expires_at,omitzero"`
	// InFlightFor is as in PendingMessage.
	InFlightFor float64 `json:"in_flight_for,omitempty"`
	// NextAttemptAt is when a waiting message can be claimed again. It is in the past if the message is due.
	NextAttemptAt Time `json:"next_attempt_at,omitzero"`
	// Consumer names the consumer that holds the message or let its claim expire, if that is known.
	Consumer string `json:"consumer,omitempty"`
	// Behind and Overdue are as in PendingMessage.
	Behind  string `json:"behind,omitempty"`
	Overdue bool   `json:"overdue,omitempty"`
	// Outcome says how the message was finished, if State is MessageFinished.
	Outcome string `json:"outcome,omitempty"`
	// OutcomeDetail says why the outcome is OutcomeUnknown or OutcomeRemoved. It is text for people, and its wording may change.
	OutcomeDetail string `json:"outcome_detail,omitempty"`
	// DeadLetter is set for OutcomeDeadLettered, unless the caller may not see the dead-letter topic. Reason is then that of
	// the dead letter.
	DeadLetter *DeadLetterLocation `json:"dead_letter,omitempty"`
}

// DeadLetterLocation says where a message went when it was dead-lettered. It may have been redriven or discarded since.
type DeadLetterLocation struct {
	Topic string `json:"topic"`
	// ID is the message's ID in Topic.
	ID      string `json:"id"`
	MovedAt Time   `json:"moved_at"`
}

// The values of MessageStatus.Outcome.
const (
	// OutcomeAcknowledged means that a consumer has acknowledged the message, or an operator by skipping it.
	OutcomeAcknowledged = "acknowledged"
	// OutcomeDeadLettered means that the message was moved to the dead-letter topic.
	OutcomeDeadLettered = "dead_lettered"
	// OutcomeCancelled means that the message is a cancelled job.
	OutcomeCancelled = "cancelled"
	// OutcomeRemoved means that the message is a job in the state JobRemoved.
	OutcomeRemoved = "removed"
	// OutcomeUnknown means that the server can neither find a dead letter nor conclude that there was an ack.
	OutcomeUnknown = "unknown"
)

// The values of MessageStatus.State for a message that the subscription will not deliver.
const (
	// MessageFinished means that the message was acknowledged, skipped or dead-lettered, or that it precedes the
	// subscription's start. MessageStatus.Outcome says more.
	MessageFinished = "finished"
	// MessageFiltered means that the message does not match the subscription's filter, or was redriven to another one.
	MessageFiltered = "filtered"
	// MessageNotStored means that the message has expired or was dropped, whether or not it had been finished, or that
	// its ID is from another topic.
	MessageNotStored = "not_stored"
)
