package record

import (
	"fmt"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// WorkPK returns the partition of the compactor's work index, which is ordered by due time.
func WorkPK(shard int) string { return fmt.Sprintf("w/%d", shard) }

// WorkShards is the number of shards of the work index.
const WorkShards = 1

// WorkSK returns a sort key in the work index. WorkSK(t, "") is below all work that is due at t or later.
func WorkSK(due queue.Millis, id string) string { return fmt.Sprintf("%015d/%s", due, id) }

// Work schedules the compactor to check a segment for pages to compact, at or after Due.
type Work struct {
	Due     queue.Millis    `json:"due"`
	Segment queue.SegmentID `json:"segment"`
	// Topic is set if the topic's config affects the compaction (TopicConfig.AffectsCompactor).
	Topic queue.TopicID `json:"topic,omitempty"`
}

// DailyWorkDue returns the first midnight (UTC) after a time. The Work records of a topic that is not merged
// (Topic.ShortLived) are due then, so that all writers of one day write the same record.
func DailyWorkDue(after queue.Millis) queue.Millis {
	const day = queue.Millis(24 * time.Hour / time.Millisecond)
	return (after/day + 1) * day
}

// Key implements meta.Record.
func (w *Work) Key() meta.Key { return meta.Key{PK: WorkPK(0), SK: WorkSK(w.Due, string(w.Segment))} }

// Kind implements meta.Record.
func (w *Work) Kind() meta.Kind { return meta.KindWork }

// Removal schedules the compactor to remove a topic, or only the cursors of one subscription ID, at or after Due. It is
// written in the transaction that ends the topic or the ID, and deleted once a full pass has found nothing more to
// remove.
type Removal struct {
	Due   queue.Millis  `json:"due"`
	Topic queue.TopicID `json:"topic"`
	// Name is the topic's name, which must be freed. It is empty when a subscription ID is removed.
	Name         string               `json:"name,omitempty"`
	Subscription queue.SubscriptionID `json:"subscription,omitempty"`
	// ResultIndex is the ResultIndexOwner of a deleted subscription with lookups, whose records are removed too.
	ResultIndex string `json:"result_index,omitempty"`
	// Round is set if a Round has ended with the subscription ID, so that its counters are removed too.
	Round queue.SubscriptionID `json:"round,omitempty"`
	// Pending means that the topic is about to be created; see Garbage.Pending.
	Pending bool `json:"intent,omitempty"`
	// Dead means that the compactor has sealed all heads of the topic and freed its name.
	Dead bool `json:"dead,omitempty"`
	// HeldByForks means that only segments are left, which must stay until the last fork is removed.
	HeldByForks bool `json:"held,omitempty"`
	// Found means that the current pass has found something to remove. After is the last segment that the pass
	// processed.
	Found bool            `json:"found,omitempty"`
	After queue.SegmentID `json:"after,omitempty"`
}

// Key implements meta.Record.
func (r *Removal) Key() meta.Key {
	id := "remove/" + string(r.Topic)
	if r.Subscription != "" {
		id += "/" + string(r.Subscription)
	}
	return meta.Key{PK: WorkPK(0), SK: WorkSK(r.Due, id)}
}

// Kind implements meta.Record.
func (r *Removal) Kind() meta.Kind { return meta.KindRemoval }

// PutRemoval returns the op that writes a removal. It needs no condition, because a removal with the same key is the
// same work.
func PutRemoval(r *Removal, ids *queue.IDs) meta.Put {
	return meta.Put{Record: r, Version: meta.NewVersion(ids)}
}
