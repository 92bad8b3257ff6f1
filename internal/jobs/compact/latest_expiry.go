package compact

import (
	"context"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// In a topic with meta.LatestPerKey an expired message still replaces the earlier ones of its key. If it were removed before the
// cleaner had dropped those, an old value would be the newest again, for good.

// keepsReplaced reports whether the cleaner leaves some replaced messages in place, for forks or in batches that it cannot rewrite.
func keepsReplaced(point *record.CleanerCheckpoint) bool { return point.Shared || point.Pinned }

// awaitsCleaner reports whether the expired ref at a segment's cut has to stay, because a predecessor of the segment may still have
// messages that it replaces. Earlier messages of the same segment are dropped with it.
func (v *visit) awaitsCleaner(ctx context.Context, l *log) (bool, error) {
	if l.head.Epoch <= firstEpoch || l.ref.Dropped() {
		return false, nil
	}
	if l.cleaned == nil {
		offset, err := v.cleanedUpTo(ctx, l)
		if err != nil {
			return false, err
		}
		l.cleaned = &offset
	}
	return l.ref.end > *l.cleaned, nil
}

// firstEpoch is that of the segments which a topic is created with. They have no predecessors.
const firstEpoch = 1

// cleanedUpTo is the offset below which the messages of a segment replace none that is still stored.
func (v *visit) cleanedUpTo(ctx context.Context, l *log) (queue.Offset, error) {
	config := v.topic.Config
	if v.topic.ID == "" { // expire has not read the topic
		var err error
		if config, err = v.configOf(ctx, l.Topic); err != nil {
			return 0, err
		}
	}
	if config.Compaction != record.LatestPerKey || v.topic.State == record.TopicDeleting || v.lineage.Inherits(l.head.Epoch) {
		return queue.MaxOffset, nil
	}
	point, _, err := meta.Fetch[*record.CleanerCheckpoint](ctx, v.Meta, record.CleanerKey(l.Topic))
	if err != nil || keepsReplaced(point) {
		return 0, ignoreMissing(err)
	}
	return point.Mark(&record.Segment{ID: l.ID, Epoch: l.head.Epoch}).Clean, nil
}
