package wire

import (
	"maps"
	"slices"
	"strings"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// The values of Topic.State that a caller sees.
const (
	TopicOpen   = "open"
	TopicSealed = "sealed"
)

// Offsets maps segments to offsets.
type Offsets map[queue.SegmentID]queue.Offset

// String formats o for a query parameter, as a comma-separated list of "<segment>-<offset>".
func (o Offsets) String() string {
	parts := make([]string, 0, len(o))
	for _, id := range slices.Sorted(maps.Keys(o)) {
		parts = append(parts, queue.MessageID{Segment: id, Offset: o[id]}.String())
	}
	return strings.Join(parts, ",")
}

// ParseOffsets parses the format of Offsets.String. The error is of KindInvalid and names field.
func ParseOffsets(field, text string) (Offsets, error) {
	out := make(Offsets)
	for part := range strings.SplitSeq(text, ",") {
		id, err := queue.ParseMessageID(part)
		if err != nil {
			return nil, queue.Invalid(field, nil, "entry %d is not <segment id>-<offset>", len(out)+1)
		}
		if _, twice := out[id.Segment]; twice {
			return nil, queue.Invalid(field, nil, "names segment %s twice", id.Segment)
		}
		out[id.Segment] = id.Offset
	}
	return out, nil
}

// UnmarshalJSON implements json.Unmarshaler, with the same validation as for Position.Cut. The error is of KindInvalid.
func (o *Offsets) UnmarshalJSON(b []byte) error {
	var p Position
	if string(b) != "null" && (p.UnmarshalJSON(b) != nil || p.Cut == nil) {
		return queue.Invalid("offsets", nil, "must be an object of segment ids and offsets")
	}
	*o = p.Cut
	return nil
}

// SealRequest is the body of POST seal.
type SealRequest struct {
	// Delayed is DelayedKeep, the default, or DelayedDeadLetter.
	Delayed *string `json:"delayed,omitempty"`
}

// The values of SealRequest.Delayed, which decides what happens to delayed messages.
const (
	// DelayedKeep delivers them when they are due; the topic ends after the last.
	DelayedKeep = "keep"
	// DelayedDeadLetter moves them to the dead-letter topic of each subscription.
	DelayedDeadLetter = "dead_letter"
)

// TruncateRequest is the body of POST truncate.
type TruncateRequest struct {
	Before *Position `json:"before"`
}

// RenameRequest is the body of POST rename.
type RenameRequest struct {
	To string `json:"to"`
	// LeaveLink makes the old name a link to the topic.
	LeaveLink bool `json:"leave_link,omitempty"`
}

// ForkRequest is the body of POST fork.
type ForkRequest struct {
	To string `json:"to"`
	// At is where the fork branches off: it has the topic's messages before this position. Default: "latest".
	At *Position `json:"at,omitempty"`
}

// Fork describes the origin of a forked topic.
type Fork struct {
	// Parent is the parent's name, or its last one if it is deleted.
	Parent        string        `json:"parent"`
	ParentID      queue.TopicID `json:"parent_id"`
	ParentDeleted bool          `json:"parent_deleted,omitempty"`
	// Cut is where the parent's messages end for the fork.
	Cut Offsets `json:"cut"`
}

// FenceRequest is the body of PUT fence.
type FenceRequest struct {
	// Token is the fencing token. It is required; an empty one removes the fence.
	Token *string `json:"token"`
	// If, when set, is the token that the topic must currently have, or "" for none.
	If *string `json:"if,omitempty"`
}

// Fence is the state of a topic's fence.
type Fence struct {
	// Epoch counts the changes of the token.
	Epoch uint64 `json:"epoch"`
	// Active is false after the fence was removed.
	Active bool `json:"active"`
}

// LinkRequest is the body of PUT of a link.
type LinkRequest struct {
	Target string `json:"target"`
}

// Link is another name for a topic.
type Link struct {
	Name   string `json:"name"`
	Target string `json:"target"`
	// TopicID is absent if the link is Dangling or Suspended. A link dangles if its topic was deleted and no other
	// topic has taken the name.
	TopicID   queue.TopicID `json:"topic_id,omitempty"`
	Dangling  bool          `json:"dangling,omitempty"`
	CreatedAt Time          `json:"created_at"`
	// Suspended is set if the topic was renamed to a name outside the prefixes of the token that set the link.
	Suspended bool `json:"suspended,omitempty"`
}

// LinkMark identifies a link in a listing, or the link through which a topic's status was requested.
type LinkMark struct {
	Name   string `json:"name"`
	Target string `json:"target"`
}

// Hold is a reason why old messages of a topic remain in storage.
type Hold struct {
	Reason string `json:"reason"`
	// Name is the name of the fork or the subscription.
	Name string `json:"name,omitempty"`
}

// The values of Hold.Reason.
const (
	HoldNoRetention = "no_retention"
	HoldFork        = "fork"
	// HoldDeletedFork lasts for some hours after a fork is deleted, and as long as that fork has forks of its own.
	HoldDeletedFork = "deleted_fork"
	// HoldSubscription means that retention.consumed or latest_per_key is waiting for a subscription to finish
	// messages.
	HoldSubscription = "subscription"
)

// FieldIfModifiedAt is the Details.Field of a conflict caused by TopicPatch.IfModifiedAt. Retrying such a request
// cannot succeed.
const FieldIfModifiedAt = "if_modified_at"

// QueryIfEmpty is the query parameter that makes a delete fail unless the topic is empty.
const QueryIfEmpty = "if_empty"

// PurgeAnswer is the response to a purge. It counts the dropped messages.
type PurgeAnswer struct {
	Purged uint64 `json:"purged"`
	// More is set if there were too many delayed messages to count them all.
	More bool `json:"purged_more,omitempty"`
}
