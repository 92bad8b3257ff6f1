package compact

import (
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/core/segment"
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

// markTime notes in a job queue's segment when its oldest stored job became visible, before that is dropped. Lookups use such marks to tell
// a removed job from one whose outcome has expired. It needs no store call if the latest mark is close enough.
func (rp *retentionPass) markTime(ctx context.Context, commit commitFunc, sc *segmentCut) (err error) {
	i, head := slices.IndexFunc(rp.subs, func(sub *record.Subscription) bool { return sub.JobQueue }), sc.stored
	if i < 0 || sc.archived || sc.WithTimeMark(head.Start, head.LastAppend, rp.subs[i].ResultLookup) == nil {
		return nil
	}
	refs := segment.TailOf(head)
	if head.Start < head.TailFirst {
		if refs, err = rp.Log.PageRefs(ctx, sc.ID, head.Start); logview.IsUnreadable(err) {
			return nil
		}
	}
	// A placeholder has the time of its last message.
	oldest := slices.IndexFunc(refs, func(loc segment.Located) bool {
		return loc.End() > head.Start && (!loc.Ref.Dropped() || loc.Ref.Freed())
	})
	if oldest < 0 {
		return err
	}
	loc := refs[oldest]
	if loc.Ref.Freed() {
		loc.Offset = loc.End() - 1
	}
	marked := sc.WithTimeMark(loc.Offset, loc.Ref.VisibleAt(), rp.subs[i].ResultLookup)
	if marked == nil {
		return nil
	}
	put := meta.Put{Record: marked, If: meta.At(sc.version), Version: meta.NewVersion(rp.IDs)}
	if err = commit(ctx, []meta.Op{put}); err == nil {
		sc.Segment, sc.version = marked, put.Version
	}
	if queue.Is(err, queue.KindFull) { // the drop is what frees space
		return nil
	}
	return err
}
