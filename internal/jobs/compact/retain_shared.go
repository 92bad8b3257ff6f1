package compact

import (
	"cmp"
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// A segment is shared while several topics can read it, or its head has not followed a truncation yet. Retention then raises the
// start in the topic's record, and the head follows the lowest start of all (docs/internals/decisions/0037).

// bound finds out whether a segment is shared, and frees what nobody reads of it if it is the topic's own.
func (v *visit) bound(ctx context.Context, l *log) (err error) {
	start := v.topic.Start
	if v.topic.State == record.TopicDeleting && l.stored.Sealed {
		start = record.Cut{Behind: v.topic.Epoch}
	}
	seen := v.lineage.Bounded(l.stored, start)
	if l.head, l.shared = seen, true; v.lineage.Inherits(l.Epoch) {
		return nil
	}
	needs := v.heirs.need(l.stored)
	if seen.Start > l.stored.Start || len(needs) > 0 && seen.Start > 0 {
		err = v.leased(ctx, l.ID, func(commit commitFunc) error { return v.follow(ctx, commit, l, append(needs, seen)) })
	}
	if len(needs) == 0 && seen.Start == l.stored.Start {
		l.head, l.shared = l.stored, false
	}
	return err
}

// follow frees all of a segment that lies outside of what topics see of it.
func (v *visit) follow(ctx context.Context, commit commitFunc, l *log, seen []*record.Head) error {
	slices.SortStableFunc(seen, func(a, b *record.Head) int { return cmp.Compare(a.Start, b.Start) })
	if first := seen[0]; first.Start > l.stored.Start {
		head := *l.stored
		head.Start, head.Dropped = first.Start, max(head.Dropped, first.Dropped)
		if err := commit(ctx, []meta.Op{record.Truncate{Segment: l.ID, Start: head.Start, Dropped: head.Dropped}}); err != nil {
			return err
		}
		l.stored = &head
	}
	if err := v.free(ctx, commit, l.stored); err != nil {
		return err
	}
	end := seen[0].Next
	for _, h := range seen[1:] {
		if end < h.Start {
			if err := v.hollow(ctx, commit, l.ID, record.OffsetRange{Lo: end, Hi: h.Start}); err != nil {
				return err
			}
		}
		end = max(end, h.Next)
	}
	return nil
}

// maxHollow bounds the messages that one ref without bytes stands for.
const maxHollow = 1 << 30

// hollow frees the pages within a range that lies between what topics read. One page without bytes takes their place, so that
// offsets have no gap. Otherwise a small fork would keep all that its parent gets later.
func (v *visit) hollow(ctx context.Context, commit commitFunc, id queue.SegmentID, gap record.OffsetRange) error {
	var pages []pageItem
	var runs []record.Run
	flush := func() error {
		if len(runs) == 0 && len(pages) < 2 {
			return nil
		}
		last := pages[len(pages)-1].page
		page := &record.RefPage{Segment: id, First: pages[0].page.First, Rolled: last.Rolled}
		for off := page.First; off < last.Next(); off += maxHollow {
			page.Refs = append(page.Refs, record.DroppedRef(uint32(min(last.Next()-off, maxHollow)), page.Rolled))
		}
		put := meta.Put{Record: page, If: meta.At(pages[0].version), Version: meta.NewVersion(v.IDs)}
		d := &drops{Service: v.Service, commit: commit, ops: []meta.Op{put}, runs: runs}
		for _, item := range pages[1:] {
			d.ops = append(d.ops, meta.Delete{Key: item.page.Key(), If: meta.At(item.version), Kind: meta.KindPage})
		}
		v.done.Pages += len(pages)
		pages, runs = []pageItem{{page: page, version: put.Version}}, nil
		return d.flush(ctx)
	}
	for item, err := range v.pages(ctx, id, gap.Lo, gap.Hi) {
		if err != nil {
			return err
		}
		p := item.page
		if p.First < gap.Lo || p.Next() > gap.Hi {
			continue
		}
		if v.young(p.Rolled) {
			break
		}
		if n := len(pages); n > 0 && pages[n-1].page.Next() != p.First {
			v.busy = true // a compactor has joined pages meanwhile
			break
		}
		if len(pages) == maxPages || len(runs)+len(p.Refs) > maxRuns {
			if err := flush(); err != nil {
				return err
			}
		}
		pages, runs = append(pages, item), append(runs, runsOf(p.Refs)...)
	}
	return flush()
}

// raiseStart drops what retention has found in shared segments, in one transaction.
func (v *visit) raiseStart(ctx context.Context, all []*log) error {
	raised := slices.DeleteFunc(slices.Clone(all), func(l *log) bool { return !l.shared || l.cut <= l.head.Start })
	if len(raised) == 0 || !v.limited() {
		return nil
	}
	points := make([]record.Point, len(all))
	for i, l := range all {
		mark := record.Mark{Offset: l.head.Start, Bytes: l.head.Dropped}
		if l.shared && l.cut > mark.Offset {
			mark = record.Mark{Offset: l.cut, Bytes: l.below + l.bytes}
		}
		points[i] = record.Point{Segment: l.Segment, Mark: mark, Passed: l.Sealed != 0 && mark.Offset == l.head.Next}
	}
	topic := *v.topic
	topic.Start = record.CutOf(points, 0)
	sums, err := v.recount(ctx, all, topic.Start)
	if err != nil {
		return err
	}
	put := meta.Put{Record: &topic, If: meta.At(v.version), Version: meta.NewVersion(v.IDs)}
	err = v.counted(ctx, raised, func(ctx context.Context, ops []meta.Op) error {
		_, err := v.Meta.Transact(ctx, slices.Concat([]meta.Op{put, sums}, ops, v.lineage.WakeAncestors(v.now, v.IDs)))
		return err
	})
	if err != nil {
		v.busy = true
		return ignoreRefusal(err)
	}
	v.topic, v.version = &topic, put.Version
	for _, l := range raised {
		if err := v.bound(ctx, l); err != nil {
			return err
		}
	}
	return nil
}

// recount is the op that gives the topic's archive the sums for a new start, unless segments are archived before it.
func (v *visit) recount(ctx context.Context, all []*log, start record.Cut) (meta.Op, error) {
	key := record.ArchiveKey(v.topic.ID)
	old, version, err := meta.Fetch[*record.Archive](ctx, v.Meta, key)
	if err != nil {
		return meta.Check{Key: key, If: meta.Absent(), Kind: meta.KindArchive}, ignoreMissing(err)
	}
	recent := make(map[queue.SegmentID]bool) // read again, after the sums
	for seg, err := range meta.Records[*record.Segment](ctx, v.Meta, record.SegmentsOf(v.topic.ID)) {
		if err != nil {
			return nil, err
		}
		recent[seg.ID] = true
	}
	sum := &record.Archive{Topic: old.Topic, Segments: old.Segments}
	for _, l := range all {
		if !recent[l.ID] {
			sum.Add(v.lineage.Bounded(l.head, start))
		}
	}
	return meta.Put{Record: sum, If: meta.At(version), Version: meta.NewVersion(v.IDs)}, nil
}
