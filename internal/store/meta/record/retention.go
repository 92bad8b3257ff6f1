package record

import (
	"maps"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Truncate raises the first readable offset of a segment to Start, and notes the length of the bodies that are gone; Dropped is 0 if
// nobody has counted them. Both only grow: a truncation that would lower one changes nothing, so the result's head says up to where
// messages are gone. Refused if the head is absent, if Start is past its next offset (next), or if it would raise Start and lower
// Dropped (trim): more was dropped since its caller counted. A sealed head may be truncated.
//
// Refs below Start stay in the tail and in pages until internal/jobs/compact drops them.
type Truncate struct {
	Segment queue.SegmentID
	Start   queue.Offset
	Dropped uint64
}

// Target implements Op.
func (t Truncate) Target() meta.Key { return HeadKey(t.Segment) }

// Name implements Op.
func (t Truncate) Name() string { return "truncate" }

// Change implements Op.
func (t Truncate) Change(cur *meta.Item) (*meta.Item, meta.Result, error) {
	h, err := headOf(t, cur)
	if err != nil {
		return nil, meta.Result{}, err
	}
	switch {
	case t.Start > h.Next:
		return nil, meta.Result{}, meta.FailCondition(t, cur, meta.ReasonNext)
	case t.Start > h.Start && t.Dropped < h.Dropped:
		return nil, meta.Result{}, meta.FailCondition(t, cur, meta.ReasonTrim)
	case t.Start < h.Start, t.Dropped < h.Dropped, t.Start == h.Start && t.Dropped == h.Dropped:
		return cur, meta.Result{Item: *cur}, nil
	}
	n := *h
	n.Start, n.Dropped = t.Start, t.Dropped
	next := &meta.Item{Record: &n, Version: cur.Version}
	return next, meta.Result{Item: *next}, nil
}

// ExpiresAt is when the messages of a ref are no longer readable because of their age; 0 for never.
func (r Retention) ExpiresAt(ref *Ref) queue.Millis {
	if r.Age == 0 {
		return 0
	}
	return ref.VisibleAt().Add(r.Age)
}

// Expired reports whether the messages of a ref are too old at now.
func (r Retention) Expired(ref *Ref, now queue.Millis) bool {
	until := r.ExpiresAt(ref)
	return until != 0 && until <= now
}

// RetentionWork says that a topic's retention is due. A topic with retention has one, of the time that its Retained says, and
// others for a short time: whoever wants a visit now puts one more.
type RetentionWork struct {
	Due   queue.Millis  `json:"due"`
	Topic queue.TopicID `json:"topic"`
}

// Key implements Record.
func (w *RetentionWork) Key() meta.Key {
	return meta.Key{WorkPK(0), WorkSK(w.Due, "retain/"+string(w.Topic))}
}

// Kind implements Record.
func (w *RetentionWork) Kind() meta.Kind { return meta.KindRetentionWork }

// DropReason is why messages were dropped.
type DropReason string

// The reasons, the strongest first: the first that holds for a message counts.
const (
	DropTruncated DropReason = "truncated"
	DropExpired   DropReason = "ttl"
	DropAge       DropReason = "age"
	DropConsumed  DropReason = "consumed"
	DropBytes     DropReason = "bytes"
)

// Retained is what the retention of a topic has dropped.
type Retained struct {
	Topic queue.TopicID `json:"topic"`
	// Due is when the topic's RetentionWork is due, 0 if it has none. Wait is how long the next one waits at least if nothing
	// happens until then.
	Due  queue.Millis  `json:"due,omitempty"`
	Wait time.Duration `json:"wait,omitempty"`
	// Dropped is counted by reason. Unread is how many of the messages each subscription had not finished, by its name; those that
	// had expired do not count. A claim that passes over aged-out messages adds them before they are dropped.
	Dropped map[DropReason]Dropped `json:"dropped,omitempty"`
	Unread  map[string]uint64      `json:"unread,omitempty"`
	// Move is set while the topic has an AgeRaised.
	Move PayloadMove `json:"move,omitzero"`
}

// With is a copy that counts more dropped messages.
func (r *Retained) With(reason DropReason, n Dropped, now queue.Millis) Retained {
	next, sum := *r, r.Dropped[reason]
	next.Dropped = make(map[DropReason]Dropped)
	maps.Copy(next.Dropped, r.Dropped)
	next.Dropped[reason] = Dropped{Messages: sum.Messages + n.Messages, Bytes: sum.Bytes + n.Bytes, Last: now}
	return next
}

// Dropped counts dropped messages, and the bytes of their bodies. Last is when the last ones were dropped.
type Dropped struct {
	Messages uint64       `json:"messages"`
	Bytes    uint64       `json:"bytes"`
	Last     queue.Millis `json:"last"`
}

// RetainedPK is the partition of a topic's Retained.
func RetainedPK(topic queue.TopicID) string { return "r/" + string(topic) }

// RetainedKey is the key of a topic's Retained.
func RetainedKey(topic queue.TopicID) meta.Key { return meta.Key{RetainedPK(topic), "retained"} }

// Key implements Record.
func (r *Retained) Key() meta.Key { return RetainedKey(r.Topic) }

// Kind implements Record.
func (r *Retained) Kind() meta.Kind { return meta.KindRetained }
