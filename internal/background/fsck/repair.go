package fsck

import (
	"cmp"
	"context"
	"errors"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// lostName returns the name that a repair assigns to a topic that has lost its name.
func lostName(id queue.TopicID) string { return "lost." + string(id) }

// fixName returns the repair that names a topic that has no name.
func (sc *scan) fixName(id queue.TopicID) func(context.Context) error {
	return func(ctx context.Context) error {
		old, version, err := meta.Fetch[*record.Topic](ctx, sc.Meta, record.TopicKey(id))
		if err != nil {
			return err
		}
		topic, name := *old, &record.Name{Name: lostName(id), Topic: id, Created: sc.start, Sealed: old.State == record.TopicSealed}
		if topic.Name != "" {
			// Both scans may have missed a name that was being renamed.
			if has, _, err := meta.Fetch[*record.Name](ctx, sc.Meta, record.NameKey(topic.Name)); err == nil && has.Topic == id {
				return nil
			} else if err != nil && !queue.Is(err, queue.KindNotFound) && !queue.Is(err, queue.KindCorrupt) {
				return err
			}
		}
		topic.Name = name.Name
		return sc.fixByWriting(
			meta.Put{Record: name, If: meta.Absent(), Version: meta.NewVersion(sc.IDs)},
			meta.Put{Record: &topic, If: meta.At(version), Version: meta.NewVersion(sc.IDs)},
		)(ctx)
	}
}

// errCursorNotAhead means that a cursor was not repaired, usually because its head has overtaken it since the scan.
var errCursorNotAhead = errors.New("the cursor is not beyond its head")

// fixCursorAhead returns the repair of a subscription that is beyond the end of a segment.
func (sc *scan) fixCursorAhead(sub *record.Subscription, id queue.SegmentID) func(context.Context) error {
	return func(ctx context.Context) error {
		m, err := sc.Catalog.OpenID(ctx, cmp.Or(sc.topic(sub.Topic).name, lostName(sub.Topic)), sub.Topic)
		if err != nil {
			return err
		}
		seg, err := m.Find(ctx, id)
		if err != nil || seg == nil {
			return cmp.Or(err, errCursorNotAhead)
		}
		result, err := sc.Topics.RepairCursors(ctx, m, sub, seg)
		if err == nil && !result.Moved {
			return errCursorNotAhead
		}
		return err
	}
}

// fixByRemoval returns the repair that has the compactor remove a topic.
func (sc *scan) fixByRemoval(id queue.TopicID) func(context.Context) error {
	return sc.fixByWriting(record.PutRemoval(&record.Removal{Due: sc.start, Topic: id}, sc.IDs))
}

// fixOrphanSegment returns the repair for a segment that belongs to no topic. It assigns the segment to a new topic ID
// that is being removed, so that the compactor deletes the segment and releases the bytes that its pages own.
func (sc *scan) fixOrphanSegment(id queue.SegmentID) func(context.Context) error {
	topic := sc.IDs.Topic()
	desc := &record.Segment{Topic: topic, ID: id, Range: queue.Ring(), Created: sc.start, Sealed: sc.start}
	return sc.fixByWriting(meta.Put{
		Record: desc, If: meta.Absent(), Version: meta.NewVersion(sc.IDs),
	}, record.PutRemoval(&record.Removal{Due: sc.start, Topic: topic}, sc.IDs))
}

// fixMissedMerge returns the repair that schedules a segment for merging.
func (sc *scan) fixMissedMerge(id queue.SegmentID, topic queue.TopicID) func(context.Context) error {
	return sc.fixByWriting(meta.Put{Record: sc.newWork(sc.start, id, topic), Version: meta.NewVersion(sc.IDs)})
}

func (sc *scan) newWork(due queue.Millis, id queue.SegmentID, topic queue.TopicID) *record.Work {
	work := &record.Work{Due: due, Segment: id}
	if t := sc.topics[topic]; t != nil && t.Config.AffectsCompactor() {
		work.Topic = topic
	}
	return work
}

func (sc *scan) fixByWriting(ops ...meta.Op) func(context.Context) error {
	return func(ctx context.Context) error {
		_, err := sc.Meta.Transact(ctx, ops)
		return err
	}
}

// fixByDeleting returns the repair that deletes a partition. Its records must not own any bytes.
func (sc *scan) fixByDeleting(pk string) func(context.Context) error {
	return func(ctx context.Context) error {
		for item, err := range meta.Items(ctx, sc.Meta, meta.Range{PK: pk}) {
			if err == nil {
				_, err = sc.Meta.Apply(ctx, meta.Delete{Key: item.Record.Key(), Kind: item.Record.Kind()})
			}
			if err != nil {
				return err
			}
		}
		return nil
	}
}

// fixArchiveTotals returns the repair that recomputes the totals of a topic's archive.
func (sc *scan) fixArchiveTotals(id queue.TopicID) func(context.Context) error {
	return func(ctx context.Context) error {
		sum, t := &record.Archive{Topic: id}, sc.topic(id)
		for seg, err := range t.lineage.Archived(ctx, sc.Meta, meta.Range{PK: record.ArchivePK(id)}) {
			if err != nil {
				return err
			}
			head, _, err := meta.Fetch[*record.Head](ctx, sc.Meta, record.HeadKey(seg.ID))
			if err != nil {
				return err
			}
			sum.Add(t.lineage.Bounded(head, t.Start))
			if !t.lineage.Inherits(seg.Epoch) {
				sum.Segments++
			}
		}
		old, _, err := meta.Fetch[*record.Archive](ctx, sc.Meta, sum.Key())
		switch {
		case err == nil:
			sum.Removed, sum.Advisory = old.Removed, old.Advisory
		case !queue.Is(err, queue.KindNotFound) && !queue.Is(err, queue.KindCorrupt):
			return err
		}
		_, err = sc.Meta.Apply(ctx, meta.Put{Record: sum, Version: meta.NewVersion(sc.IDs)})
		return err
	}
}
