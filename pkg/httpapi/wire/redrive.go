package wire

import "github.com/spillway-mq/spillway/pkg/queue"

// RedriveRequest starts a redrive. The zero value returns all dead letters to their sources, without a rate limit.
type RedriveRequest struct {
	// Subscription names the subscription to take messages from, if the topic has several.
	Subscription string `json:"subscription,omitempty"`
	// To names a topic whose subscriptions all receive the messages. If it is empty, each message returns to the
	// subscription that dead-lettered it.
	To     string        `json:"to,omitempty"`
	Filter RedriveFilter `json:"filter,omitzero"`
	// Rate limits the messages moved per second, up to queue.MaxRedriveRate. Zero means no limit.
	Rate int `json:"rate,omitempty"`
	// Discard acknowledges the messages instead of moving them, and cannot be combined with To. Messages that were
	// produced to the topic directly are skipped, unless Filter.IDs names them.
	Discard bool `json:"discard,omitempty"`
	// UpTo is the value from a RedriveEffect. It excludes the dead letters that have arrived since that dry run.
	UpTo string `json:"up_to,omitempty"`
}

// RedriveFilter selects the messages that match every field that is set.
type RedriveFilter struct {
	// From and Until select messages that were dead-lettered in [From, Until).
	From      Time               `json:"from,omitempty"`
	Until     Time               `json:"until,omitempty"`
	Reason    string             `json:"reason,omitempty"`
	Key       string             `json:"key,omitempty"`
	KeyBase64 string             `json:"key_base64,omitempty"`
	Headers   queue.HeaderFilter `json:"headers,omitempty"`
	// IDs are up to MaxRedriveIDs IDs of messages in the dead-letter topic. A list that is empty but not nil is
	// rejected, so that an empty selection does not move everything.
	IDs []string `json:"ids,omitzero"`
	// Pattern is the pattern of the reason, such as "Timeout: order *", exactly as the server reports it.
	Pattern string `json:"pattern,omitempty"`
	// Search is a message's ID, source ID or SQS MessageId, or a part of its reason, its stack trace, its key or the first
	// MaxBodyBytes of its body, ignoring case.
	Search string `json:"search,omitempty"`
}

// SelectsAll reports whether the filter has no condition.
func (f *RedriveFilter) SelectsAll() bool {
	return f.From == 0 && f.Until == 0 && f.Reason+f.Pattern+f.Search+f.Key+f.KeyBase64 == "" && len(f.Headers) == 0 && f.IDs == nil
}

// MaxRedriveIDs bounds RedriveFilter.IDs.
const MaxRedriveIDs = 100

// The states of a redrive. All but the first are final.
const (
	RedriveRunning   = "running"
	RedriveDone      = "done"
	RedriveCancelled = "cancelled"
	RedriveFailed    = "failed"
)

// Redrive is the progress of a redrive.
type Redrive struct {
	ID    string `json:"id"`
	State string `json:"state"`
	RedriveRequest
	Moved uint64 `json:"moved"`
	// Discarded takes the place of Moved if Discard is set.
	Discarded uint64 `json:"discarded,omitempty"`
	// Left estimates the messages that have not been examined yet. Unmatched counts those that the filter excluded, and
	// Skipped those that were not moved for another reason.
	Left      uint64 `json:"left"`
	Unmatched uint64 `json:"unmatched"`
	Skipped   uint64 `json:"skipped"`
	// SkippedIDs are those of Filter.IDs that count as Skipped, for example because they are unknown or were already
	// redriven.
	SkippedIDs []string `json:"skipped_ids,omitempty"`
	// Reason is why the redrive failed, why the last skipped message was skipped, that nothing matched, or that
	// unmatched messages have no source.
	Reason     string `json:"reason,omitempty"`
	CreatedAt  Time   `json:"created_at"`
	ModifiedAt Time   `json:"modified_at"`
}

// MatchedNothing reports whether a redrive with a filter has ended without finding a message.
func (r *Redrive) MatchedNothing() bool {
	return r.State == RedriveDone && r.Moved+r.Discarded+r.Skipped == 0 && !r.Filter.SelectsAll()
}

// RedriveList is a page of a topic's redrives, the newest first.
type RedriveList struct {
	Redrives   []Redrive `json:"redrives"`
	NextCursor string    `json:"next_cursor,omitempty"`
}
