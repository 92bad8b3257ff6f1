package compact

import (
	"cmp"
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Some refs outlive their messages: a writer may still search for them, or they share a page with readable messages. In a
// data folder, a retention pass takes the bodies from such refs after a truncation, and while space is short.

// maxStrippedPages bounds the pages that one transaction replaces.
const maxStrippedPages = 16

// releaseBodies strips all refs that no topic reads, and deletes the exported files of dropped messages. It needs no
// lease, because each write is conditional.
func (rp *retentionPass) releaseBodies(ctx context.Context, all []*segmentCut) error {
	if rp.Disk == nil || !rp.isTruncated() && !rp.Disk.RecentlyShort() {
		return nil
	}
	for _, sc := range all {
		if rp.lineage.Inherits(sc.Epoch) {
			continue
		}
		views := append(rp.forks.views(sc.stored), sc.head)
		slices.SortFunc(views, func(a, b *record.Head) int { return cmp.Compare(a.Start, b.Start) })
		end := queue.Offset(0)
		for _, view := range views {
			if end < view.Start {
				err := rp.leaveBacklog(rp.stripRange(ctx, sc.ID, record.OffsetRange{Lo: end, Hi: view.Start}))
				if _, changed := meta.AsConditionFailed(err); changed {
					rp.busy = true
				} else if err != nil {
					return err
				}
			}
			end = max(end, view.Next)
		}
	}
	if rp.topic.Config.Files == "" {
		return nil
	}
	ex := &exporter{Service: rp.Service, config: &rp.topic.Config, start: rp.topic.Start, checkpoint: &record.FilesCheckpoint{Topic: rp.topic.ID}}
	_, err := ex.deleteDroppedFiles(ctx)
	return err
}

// stripRange strips the refs that lie within a range. The tail comes first, because a roll moves refs from there to a page.
func (rp *retentionPass) stripRange(ctx context.Context, id queue.SegmentID, unread record.OffsetRange) error {
	d := &deleteBatch{Service: rp.Service, commit: func(ctx context.Context, ops []meta.Op) error { return meta.Commit(ctx, rp.Meta, ops...) }}
	head, err := rp.Log.Head(ctx, id)
	if err != nil {
		return ignoreNotFound(err)
	}
	// A tail cannot be edited, so it is rolled.
	tail := &record.RefPage{Segment: id, First: head.TailFirst, Refs: head.Tail, Rolled: head.LastAppend}
	if page, runs := stripPage(tail, unread); len(runs) > 0 {
		d.runs = runs
		d.ops = []meta.Op{
			meta.Put{Record: page, If: meta.Absent(), Version: meta.NewVersion(rp.IDs)},
			record.Trim{Segment: id, First: head.TailFirst, Count: len(head.Tail), Seen: head},
		}
		if err := d.flush(ctx); err != nil {
			return err
		}
	}
	for item, err := range rp.pages(ctx, id, unread.Lo, unread.Hi) {
		if err != nil {
			return err
		}
		page, runs := stripPage(item.page, unread)
		if len(runs) == 0 {
			continue
		}
		err = d.add(ctx, meta.Put{Record: page, If: meta.At(item.version), Version: meta.NewVersion(rp.IDs)}, runs...)
		if err == nil && len(d.ops) == maxStrippedPages {
			if err = d.flush(ctx); err == nil {
				err = rp.checkYield(ctx)
			}
		}
		if err != nil {
			return err
		}
	}
	return d.flush(ctx)
}

// stripPage returns a copy of a page in which the refs within a range have no bytes, and the runs that they owned. Each
// keeps the fields by which its writer recognizes it.
func stripPage(old *record.RefPage, unread record.OffsetRange) (_ *record.RefPage, runs []record.Run) {
	page := *old
	page.Refs = slices.Clone(old.Refs)
	first := page.First
	for i := range old.Refs {
		r := &old.Refs[i]
		end := first + queue.Offset(r.Count)
		if unread.Lo <= first && end <= unread.Hi && !r.Dropped() {
			runs = append(runs, r.Owned())
			stripped := expiredPlaceholder(r)
			stripped.ID, stripped.First = r.ID, r.First
			page.Refs[i] = stripped
		}
		first = end
	}
	return &page, runs
}

// removePurgedEntries removes a topic's purged delayed entries, once for each purge, unless requests are paid.
func (rp *retentionPass) removePurgedEntries(ctx context.Context) error {
	if rp.PaidCalls || rp.RemovePurged == nil || rp.topic == nil || rp.topic.Purges == 0 || rp.topic.State == record.TopicDeleting {
		return nil
	}
	if removed, _ := rp.removedPurges.Load(rp.topic.ID); removed == rp.topic.Purges {
		return nil
	}
	if err := rp.RemovePurged(ctx, rp.topic.ID, func() error { return rp.checkYield(ctx) }); err != nil {
		return ignoreNotFound(rp.leaveBacklog(err))
	}
	rp.removedPurges.Store(rp.topic.ID, rp.topic.Purges)
	return nil
}
