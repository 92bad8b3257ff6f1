package record

import (
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// DroppedRef stands for messages that compaction by key has dropped, so that the offsets of others stay. Every reader takes it for
// expired. at is when the last of them became visible.
func DroppedRef(count uint32, at queue.Millis) Ref {
	return Ref{Kind: RefBatch, Count: count, Created: at, MinExpires: at + 1, MaxExpires: at + 1}
}

// Dropped reports whether the ref is a DroppedRef, and has no bytes.
func (r *Ref) Dropped() bool { return r.Object == "" }

// CleanerCheckpoint is how far a topic with LatestPerKey is compacted (docs/internals/decisions/0033). It goes through the segments by
// epoch, and so through the messages of each key in their order.
type CleanerCheckpoint struct {
	Topic queue.TopicID `json:"topic"`
	// LastChecked is when the topic was looked at last, Due when it is again: then there is a Work record.
	LastChecked queue.Millis `json:"looked,omitempty"`
	Due         queue.Millis `json:"due"`
	// Marks are those of the segments of epochs up to Behind, but for those that are compacted as a whole.
	Behind queue.Epoch                     `json:"behind,omitempty"`
	Marks  map[queue.SegmentID]CleanerMark `json:"marks,omitempty"`
	// Kept is how many messages the last pass has left, Tombstones how many of them have a key and no body. It ended at Ended.
	Kept       uint64       `json:"kept,omitempty"`
	Tombstones uint64       `json:"tombstones,omitempty"`
	Ended      queue.Millis `json:"ended,omitempty"`
	// Settled is since when tombstones below CleanerMark.Settled are the only messages of their keys there.
	Settled queue.Millis `json:"settled,omitempty"`
	// Pinned says that messages could not be dropped, because their batch is damaged or too large to be written again. So
	// tombstones stay.
	Pinned bool `json:"pinned,omitempty"`
	// Shared says that replaced messages were kept for forks. So tombstones stay, and all is read again when the forks are gone.
	Shared bool `json:"shared,omitempty"`
	// Pass is the one that has not ended.
	Pass *CleanerPass `json:"pass,omitempty"`
}

// CleanerMark has offsets of a segment; queue.MaxOffset stands for its end once it is sealed.
type CleanerMark struct {
	// Clean: below it no two messages have the same key.
	Clean queue.Offset `json:"clean,omitempty"`
	// Upto will be Clean after the current pass, and Settled was Clean at CleanerCheckpoint.Settled.
	Upto    queue.Offset `json:"upto,omitempty"`
	Settled queue.Offset `json:"settled,omitempty"`
}

// Mark gives the offsets of a segment.
func (c *CleanerCheckpoint) Mark(seg *Segment) CleanerMark {
	mark, marked := c.Marks[seg.ID]
	if !marked && seg.Epoch <= c.Behind {
		return CleanerMark{Clean: queue.MaxOffset, Upto: queue.MaxOffset, Settled: queue.MaxOffset}
	}
	return mark
}

// CleanerPass is how far a pass has come.
type CleanerPass struct {
	Epoch   queue.Epoch     `json:"epoch,omitempty"`
	Segment queue.SegmentID `json:"segment,omitempty"`
	Offset  queue.Offset    `json:"offset,omitempty"`
	// Unread is set while the pass waits for all subscriptions to finish Segment up to there.
	Unread queue.Offset `json:"unread,omitempty"`
	// Expire says that it removes settled tombstones.
	Expire bool `json:"expire,omitempty"`
	// Kept and Tombstones will be those of the checkpoint.
	Kept       uint64 `json:"kept,omitempty"`
	Tombstones uint64 `json:"tombstones,omitempty"`
}

// CleanerKey is the key of a topic's checkpoint. It lies beside the topic's forwards for the same reason as its Archive: a compactor
// that does not know the kind fails there, and deletes nothing.
func CleanerKey(topic queue.TopicID) meta.Key { return meta.Key{ForwardPK(topic), "cleaner"} }

// Key implements Record.
func (c *CleanerCheckpoint) Key() meta.Key { return CleanerKey(c.Topic) }

// Kind implements Record.
func (c *CleanerCheckpoint) Kind() meta.Kind { return meta.KindCleaner }
