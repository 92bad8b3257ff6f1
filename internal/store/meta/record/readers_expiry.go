package record

import (
	"encoding/json"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// PassedExpiry counts the messages that had expired unread when checkpoints passed them. A checkpoint writes only its member's
// record, so each member has its own count, which the group takes over when the member is removed. Only diagnosis reads it.
type PassedExpiry struct {
	// Messages is a lower bound of their number, and Last is about when the last one expired.
	Messages uint64       `json:"messages,omitempty"`
	Last     queue.Millis `json:"last,omitempty"`
	// GroupCreated and ReadingSince are set only for a member. ReadingSince is when it last went from no lease to some, so it
	// cannot have read a message of its leases that had expired by then.
	GroupCreated queue.Millis `json:"group_created,omitempty"`
	ReadingSince queue.Millis `json:"reading_since,omitempty"`
}

// PassedExpiryOf returns the stored value, or zero if it is missing or malformed.
func PassedExpiryOf(a Advisory) (x PassedExpiry) {
	stored := a.Get(passedExpiryTag)
	if stored == "" || json.Unmarshal([]byte(stored), &x) != nil {
		return PassedExpiry{}
	}
	return x
}

// Add adds messages of which the last one expired at the given time.
func (x *PassedExpiry) Add(messages uint64, last queue.Millis) {
	x.Messages += messages
	x.Last = max(x.Last, last)
}

// StoreIn returns a with this value, or unchanged if it is full, which must not fail a checkpoint.
func (x *PassedExpiry) StoreIn(a Advisory) Advisory {
	encoded, err := json.Marshal(x)
	if err != nil {
		return a
	}
	next, err := a.With(passedExpiryTag, string(encoded))
	if err != nil {
		return a
	}
	return next
}
