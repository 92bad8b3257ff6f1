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

// Offsets has an offset for each of some segments.
type Offsets map[queue.SegmentID]queue.Offset

// String is the form for a query: "<segment>-<offset>" for each, separated by commas.
func (o Offsets) String() string {
	parts := make([]string, 0, len(o))
	for _, id := range slices.Sorted(maps.Keys(o)) {
		parts = append(parts, queue.MessageID{Segment: id, Offset: o[id]}.String())
	}
	return strings.Join(parts, ",")
}

// ParseOffsets reads what Offsets.String writes. The error is of KindInvalid and names field.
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

// UnmarshalJSON implements json.Unmarshaler, as strictly as for a cut. The error is of KindInvalid.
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

// What a seal does with delayed messages.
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
	// At is the position before which the fork has the topic's messages; "latest" by default.
	At *Position `json:"at,omitempty"`
}

// Fork is where a fork comes from.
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
	// Token is required; an empty one lifts the fence.
	Token *string `json:"token"`
	// If is the token that the topic must have now, empty for none.
	If *string `json:"if,omitempty"`
}

// Fence is the state of a topic's fence.
type Fence struct {
	// Epoch counts the changes of the token.
	Epoch uint64 `json:"epoch"`
	// Active is false after the fence was lifted.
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
	// TopicID is absent if the link is Dangling: its topic was deleted, and no other has that name; or the link is Suspended.
	TopicID   queue.TopicID `json:"topic_id,omitempty"`
	Dangling  bool          `json:"dangling,omitempty"`
	CreatedAt Time          `json:"created_at"`
	// Suspended: the topic was renamed out of the prefixes of the token that set the link.
	Suspended bool `json:"suspended,omitempty"`
}

// LinkMark marks a link in a listing, and a status that was asked for through one.
type LinkMark struct {
	Name   string `json:"name"`
	Target string `json:"target"`
}

// Hold is something that keeps old messages of a topic in storage.
type Hold struct {
	Reason string `json:"reason"`
	// Name is that of the fork or subscription.
	Name string `json:"name,omitempty"`
}

// The values of Hold.Reason.
const (
	HoldNoRetention = "no_retention"
	HoldFork        = "fork"
	// HoldDeletedFork lasts for some hours, and while that fork has forks itself.
	HoldDeletedFork = "deleted_fork"
	// HoldSubscription has unfinished messages that retention.consumed or latest_per_key waits for.
	HoldSubscription = "subscription"
)

// FieldIfModifiedAt is the field of the conflict that TopicPatch.IfModifiedAt leads to. Repeating that call does not help.
const FieldIfModifiedAt = "if_modified_at"

// QueryIfEmpty is the query parameter with which only a topic without messages is deleted.
const QueryIfEmpty = "if_empty"

// PurgeAnswer says how many messages a purge has dropped.
type PurgeAnswer struct {
	Purged uint64 `json:"purged"`
	// More: there were too many delayed messages to count them all.
	More bool `json:"purged_more,omitempty"`
}
