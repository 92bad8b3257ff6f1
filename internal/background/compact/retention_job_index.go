package compact

import (
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// locateJobs adds the offsets that a failed write has left out of the job index. It follows the read of the heads, and precedes every drop,
// so it covers all refs that the pass can drop.
func (rp *retentionPass) locateJobs(ctx context.Context) error {
	if !slices.ContainsFunc(rp.subs, func(sub *record.Subscription) bool { return sub.ResultLookup > 0 }) {
		return nil
	}
	for item, err := range meta.Items(ctx, rp.Meta, meta.Range{PK: record.UnlocatedJobsPK(rp.topic.ID), IncludeDamaged: true}) {
		if err != nil {
			return err
		}
		list, ok := item.Record.(*record.UnlocatedJobs)
		if !ok {
			continue // fsck discards it
		}
		complete := true
		for _, key := range list.Records {
			located, err := rp.Log.CompleteJobIndex(ctx, meta.Key{PK: key[0], SK: key[1]})
			if err != nil {
				return err
			}
			complete = complete && located
		}
		// A read can miss a part of a recent transaction. After an older one, the missing part has been removed.
		if !complete && rp.now.Sub(list.Written) <= queue.CommitTimeout+queue.ClockSlack {
			continue
		}
		if _, err := rp.Meta.Apply(ctx, meta.Delete{Key: list.Key(), Kind: list.Kind()}); err != nil {
			return err
		}
	}
	return nil
}

// withTimeMark returns a job queue's segment with the time of the first job that the pass drops, or nil if it needs none. Lookups use that
// to tell a removed job from one whose outcome has expired.
func (rp *retentionPass) withTimeMark(sc *segmentCut) *record.Segment {
	for _, sub := range rp.subs {
		if sub.JobQueue {
			return sc.WithTimeMark(sc.head.Start, sc.firstDropped, sub.ResultLookup)
		}
	}
	return nil
}
