package fsck

import (
	"context"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// lostName is what a topic is called whose name is gone.
func lostName(id queue.TopicID) string { return "lost." + string(id) }

// rename gives a name to a topic that has none.
func (l *look) rename(id queue.TopicID) func(context.Context) error {
	return func(ctx context.Context) error {
		old, version, err := meta.Fetch[*record.Topic](ctx, l.Meta, record.TopicKey(id))
		if err != nil {
			return err
		}
		topic, name := *old, &record.Name{Name: lostName(id), Topic: id, Created: l.began, Sealed: old.State == record.TopicSealed}
		if topic.Name != "" {
			// The looks may have missed a name that was moving.
			if has, _, err := meta.Fetch[*record.Name](ctx, l.Meta, record.NameKey(topic.Name)); err == nil && has.Topic == id {
				return nil
			} else if err != nil && !queue.Is(err, queue.KindNotFound) {
				return err
			}
		}
		topic.Name = name.Name
		return l.put(
			meta.Put{Record: name, If: meta.Absent(), Version: meta.NewVersion(l.IDs)},
			meta.Put{Record: &topic, If: meta.At(version), Version: meta.NewVersion(l.IDs)},
		)(ctx)
	}
}

// removing has the compactor remove a topic.
func (l *look) removing(id queue.TopicID) func(context.Context) error {
	return l.put(record.PutRemoval(&record.Removal{Due: l.began, Topic: id}, l.IDs))
}

// adopt has the compactor remove a segment that no topic has, and release the bytes that its pages own: it becomes one of a
// topic that is being removed.
func (l *look) adopt(id queue.SegmentID) func(context.Context) error {
	topic := l.IDs.Topic()
	desc := &record.Segment{Topic: topic, ID: id, Range: queue.Ring(), Created: l.began, Sealed: l.began}
	return l.put(meta.Put{Record: desc, If: meta.Absent(), Version: meta.NewVersion(l.IDs)}, record.PutRemoval(&record.Removal{Due: l.began, Topic: topic}, l.IDs))
}

// note has the compactor look at a segment.
func (l *look) note(id queue.SegmentID, topic queue.TopicID) func(context.Context) error {
	work := &record.Work{Due: l.began, Segment: id}
	if t := l.topics[topic]; t != nil && t.Config.AffectsCompactor() {
		work.Topic = topic
	}
	return l.put(meta.Put{Record: work, Version: meta.NewVersion(l.IDs)})
}

func (l *look) put(ops ...meta.Op) func(context.Context) error {
	return func(ctx context.Context) error {
		_, err := l.Meta.Transact(ctx, ops)
		return err
	}
}

// clear removes a partition whose records own no bytes.
func (l *look) clear(pk string) func(context.Context) error {
	return func(ctx context.Context) error {
		for item, err := range meta.Items(ctx, l.Meta, meta.Range{PK: pk}) {
			if err == nil {
				_, err = l.Meta.Apply(ctx, meta.Delete{Key: item.Record.Key(), Kind: item.Record.Kind()})
			}
			if err != nil {
				return err
			}
		}
		return nil
	}
}

// recount sums up a topic's archived segments.
func (l *look) recount(id queue.TopicID) func(context.Context) error {
	return func(ctx context.Context) error {
		sum, t := &record.Archive{Topic: id}, l.topic(id)
		for seg, err := range t.lineage.Archived(ctx, l.Meta, meta.Range{PK: record.ArchivePK(id)}) {
			if err != nil {
				return err
			}
			head, _, err := meta.Fetch[*record.Head](ctx, l.Meta, record.HeadKey(seg.ID))
			if err != nil {
				return err
			}
			if sum.Add(t.lineage.Bounded(head, t.Start)); !t.lineage.Inherits(seg.Epoch) {
				sum.Segments++
			}
		}
		_, err := l.Meta.Apply(ctx, meta.Put{Record: sum, Version: meta.NewVersion(l.IDs)})
		return err
	}
}
