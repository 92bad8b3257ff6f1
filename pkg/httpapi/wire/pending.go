package wire

import "encoding/json"

// PendingMessage is a message that a subscription has not finished, without its body. The key, the reason and the
// progress are absent unless the caller may read messages.
type PendingMessage struct {
	ID string `json:"id"`
	// JobID is the ID that the send of a job returned, if that is another one.
	JobID     string `json:"job_id,omitempty"`
	Key       string `json:"key,omitempty"`
	KeyBase64 string `json:"key_base64,omitempty"`
	// State is PendingReady, PendingInFlight or PendingWaiting.
	State string `json:"state"`
	// Attempts counts the deliveries so far, including one that is in flight.
	Attempts uint32 `json:"attempts"`
	// Reason is why the last finished attempt failed.
	Reason    string `json:"reason,omitempty"`
	VisibleAt Time   `json:"visible_at,omitzero"`
	// ClaimExpiresAt is set while the message is in flight.
	ClaimExpiresAt Time `json:"claim_expires_at,omitzero"`
	// InFlightFor is how long the message has been in flight at least, in seconds. The time continues when a claim is extended,
	// or released uncounted and claimed again. It restarts after a failed delivery.
	InFlightFor float64 `json:"in_flight_for,omitempty"`
	// NextAttemptAt is when a waiting message can be claimed again. It is in the past if the message is due.
	NextAttemptAt Time `json:"next_attempt_at,omitzero"`
	// Consumer names the consumer that holds the message or let its claim expire, if that is known.
	Consumer string `json:"consumer,omitempty"`
	// Behind is the ID of the earlier message of the same key for which a message in flight waits in its consumer. Its own
	// handler has not started.
	Behind string `json:"behind,omitempty"`
	// Overdue is set if the consumer has reported that the message's handler ignores its timeout.
	Overdue bool `json:"overdue,omitempty"`
	// Progress is the last value that a job's handler has reported. Only a listing has it.
	Progress json.RawMessage `json:"progress,omitempty"`
}

// The values of PendingMessage.State.
const (
	// PendingReady means that the message has not been delivered yet.
	PendingReady = "ready"
	// PendingInFlight means that a consumer holds a claim on the message.
	PendingInFlight = "in_flight"
	// PendingWaiting means that the message was released, or that its claim has expired, and waits for a retry.
	PendingWaiting = "waiting"
)

// PendingList is a page of the messages that are in flight or waiting for a retry. It may be empty even if NextCursor is set.
type PendingList struct {
	Messages   []PendingMessage `json:"messages"`
	NextCursor string           `json:"next_cursor,omitempty"`
}

// PendingRequest applies an operator's action to messages that are in flight or waiting for a retry. Either IDs or All is set.
type PendingRequest struct {
	// Action is one of the Action constants.
	Action string `json:"action"`
	// IDs are 1 to MaxPendingIDs message IDs.
	IDs []string `json:"ids,omitempty"`
	// All selects every message to which the action applies. A request handles a bounded number of them; Cursor continues it.
	All    bool   `json:"all,omitempty"`
	Cursor string `json:"cursor,omitempty"`
	// State limits the action to PendingInFlight or PendingWaiting.
	State string `json:"state,omitempty"`
	// Reason is recorded with dead letters. It has at most MaxReasonBytes.
	Reason string `json:"reason,omitempty"`
	// DryRun counts the messages, and changes nothing.
	DryRun bool `json:"dry_run,omitempty"`
}

// MaxPendingIDs bounds PendingRequest.IDs.
const MaxPendingIDs = 1000

// The values of PendingRequest.Action.
const (
	// ActionRelease ends the claim on messages in flight, so that they can be claimed at once.
	ActionRelease = "release"
	// ActionRetry ends the backoff of waiting messages.
	ActionRetry = "retry"
	// ActionSkip finishes messages as if they had been acknowledged.
	ActionSkip = "skip"
	// ActionDeadLetter moves messages to the dead-letter topic.
	ActionDeadLetter = "dead_letter"
)

// PendingResult is the response to a PendingRequest.
type PendingResult struct {
	// Changed counts the messages to which the action was applied.
	Changed uint64 `json:"changed"`
	// Unchanged lists the given IDs to which the action did not apply.
	Unchanged []UnchangedMessage `json:"unchanged,omitempty"`
	// NextCursor is set if a request with All has to be continued.
	NextCursor string `json:"next_cursor,omitempty"`
}

// UnchangedMessage says why an action did not apply to a message.
type UnchangedMessage struct {
	ID     string `json:"id"`
	Reason string `json:"reason"`
}
