package compact

import (
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// removing is one pass over what a removal covers.
type removing struct {
	*drops
	removal *record.Removal
	version meta.Version
	// lineage is that of a fork; forked says that the topic has forks, which keep its segments.
	lineage record.Lineage
	forked  bool
}

// remove continues a removal. Its first step ends everything that may still change the topic. Then come passes, a grace
// period apart, each of which removes what it finds, until one finds nothing. Each step is conditional or idempotent, so
// any number of processes may work on it, and stop anywhere.
func (s *Service) remove(ctx context.Context, removal *record.Removal, version meta.Version) (removed int, err error) {
	r := &removing{drops: &drops{Service: s, commit: s.transact}, removal: removal, version: version}
	if removal.Pending {
		// From here on the transaction that would make the topic is refused.
		next := *removal
		next.Pending = false
		if saved, err := r.save(ctx, &next); err != nil || !saved {
			return 0, err // the topic was made, or another process is at it
		}
	}
	if r.removal.Subscription == "" && !r.removal.Dead {
		return 0, r.end(ctx)
	}
	if r.removal.HeldByForks {
		topic, _, err := meta.Fetch[*record.Topic](ctx, r.Meta, record.TopicKey(removal.Topic))
		if ignoreMissing(err) != nil {
			return 0, err
		}
		// Once the forks are gone, a new pass begins at the first segment.
		return 0, r.again(ctx, err == nil && len(topic.Forks) > 0)
	}
	through, err := r.pass(ctx)
	switch {
	case err != nil:
		return 0, err
	case !through:
		stopped := *r.removal
		stopped.Found = stopped.Found || r.forked && stopped.Subscription == "" // the forks may be gone when it goes on
		_, err = r.save(ctx, &stopped)                                          // the time ran out; the next run continues from there
		return 0, err
	case r.removal.Found || r.found:
		return 0, r.again(ctx, false)
	case r.removal.Subscription != "":
	case r.forked:
		return 0, r.again(ctx, true)
	default:
		if done, err := r.leaveParent(ctx, r.lineage); err != nil || !done {
			return 0, err
		}
	}
	return 1, r.finish(ctx)
}

// save updates the removal's record; not saved if another process has changed it.
func (r *removing) save(ctx context.Context, next *record.Removal) (saved bool, err error) {
	put := meta.Put{Record: next, If: meta.At(r.version), Version: meta.NewVersion(r.IDs)}
	if _, err := r.Meta.Apply(ctx, put); err != nil {
		return false, ignoreRefusal(err)
	}
	r.removal, r.version = next, put.Version
	return true, nil
}

// again postpones the removal by a grace period, for another pass.
func (r *removing) again(ctx context.Context, held bool, beside ...meta.Op) error {
	next := &record.Removal{
		Due: r.Clock.Millis().Add(queue.GracePeriod), Topic: r.removal.Topic, Name: r.removal.Name,
		Subscription: r.removal.Subscription, Dead: true, HeldByForks: held,
	}
	_, err := r.Meta.Transact(ctx, append([]meta.Op{
		meta.Delete{Key: r.removal.Key(), If: meta.At(r.version), Kind: meta.KindRemoval},
		record.PutRemoval(next, r.IDs),
	}, beside...))
	return ignoreRefusal(err)
}

// end completes a deletion whose caller may have crashed: no head takes commits, and the name is free.
func (r *removing) end(ctx context.Context) error {
	segments, _, err := r.topic(ctx)
	if err != nil {
		return err
	}
	for _, id := range segments {
		head, _, err := meta.Fetch[*record.Head](ctx, r.Meta, record.HeadKey(id))
		if queue.Is(err, queue.KindNotFound) {
			continue
		}
		if err == nil {
			err = r.seal(ctx, head)
		}
		if err != nil {
			return err
		}
	}
	if r.removal.Name != "" {
		name, version, err := meta.Fetch[*record.Name](ctx, r.Meta, record.NameKey(r.removal.Name))
		if err == nil && name.Topic == r.removal.Topic {
			_, err = r.Meta.Apply(ctx, meta.Delete{Key: name.Key(), If: meta.At(version), Kind: meta.KindName})
			err = ignoreRefusal(err)
		}
		if err != nil && !queue.Is(err, queue.KindNotFound) {
			return err
		}
	}
	// Visits free what was kept for this topic, and what its own forks do not need.
	now := r.Clock.Millis()
	visits := r.lineage.WakeAncestors(now, r.IDs)
	if r.forked {
		work := &record.RetentionWork{Due: now.Add(queue.GracePeriod), Topic: r.removal.Topic}
		visits = append(visits, meta.Put{Record: work, Version: meta.NewVersion(r.IDs)})
	}
	return r.again(ctx, false, visits...)
}

func (r *removing) seal(ctx context.Context, head *record.Head) error {
	if head.Sealed {
		return nil
	}
	_, err := r.Meta.Apply(ctx, record.Seal{Segment: head.Segment, Epoch: head.Epoch})
	return err
}

// topic lists the topic's segments, archived or not, in order of their ids, and subscriptions.
func (r *removing) topic(ctx context.Context) (segments []queue.SegmentID, subs []*record.Subscription, err error) {
	for item, err := range meta.Items(ctx, r.Meta, meta.Range{PK: record.TopicPK(r.removal.Topic)}) {
		if err != nil {
			return nil, nil, err
		}
		switch rec := item.Record.(type) {
		case *record.Segment:
			segments = append(segments, rec.ID)
		case *record.Topic:
			r.forked = len(rec.Forks) > 0
		case *record.Fork:
			r.lineage = r.lineage.With(rec)
		case *record.Subscription:
			subs = append(subs, rec)
		}
	}
	// Read after the others: a segment is archived before it is removed from there.
	for seg, err := range meta.Records[*record.ArchivedSegment](ctx, r.Meta, meta.Range{PK: record.ArchivePK(r.removal.Topic)}) {
		if err != nil {
			return nil, nil, err
		}
		segments = append(segments, seg.ID)
	}
	slices.Sort(segments)
	return slices.Compact(segments), subs, nil
}

// pass removes what it finds; through is false if the time ran out before the end.
func (r *removing) pass(ctx context.Context) (through bool, err error) {
	segments, subs, err := r.topic(ctx)
	if err != nil {
		return false, err
	}
	ids := []queue.SubscriptionID{r.removal.Subscription}
	whole := r.removal.Subscription == ""
	if whole {
		ids = ids[:0]
		for _, sub := range subs {
			ids = append(ids, sub.ID)
		}
	}
	all, err := r.withInherited(ctx, segments)
	if err != nil {
		return false, err
	}
	for _, id := range all {
		if id <= r.removal.After {
			continue
		}
		if !r.goOn(ctx) {
			return false, nil
		}
		if _, own := slices.BinarySearch(segments, id); whole && own && !r.forked {
			if err := r.segment(ctx, id); err != nil {
				return false, err
			}
		}
		if err := r.cursors(ctx, ids, id); err != nil {
			return false, err
		}
		next := *r.removal
		next.After, next.Found = id, next.Found || r.found
		r.removal = &next
	}
	if !whole {
		return true, nil
	}
	if err := r.delayed(ctx); err != nil {
		return false, err
	}
	if _, err := r.deleteFiles(ctx, r.removal.Topic, func(string) (bool, error) {
		r.found = true
		return true, nil
	}); err != nil {
		return false, err
	}
	for _, sub := range subs {
		if err := r.add(ctx, meta.Delete{Key: sub.Key(), Kind: meta.KindSubscription}); err != nil {
			return false, err
		}
	}
	return true, r.flush(ctx)
}

// segment empties a segment: first the tail, so that no roll makes another page, then the pages.
func (r *removing) segment(ctx context.Context, id queue.SegmentID) error {
	head, _, err := meta.Fetch[*record.Head](ctx, r.Meta, record.HeadKey(id))
	switch {
	case queue.Is(err, queue.KindNotFound):
	case err != nil:
		return err
	case !head.Sealed:
		r.found = true // its grace period begins now
		return r.seal(ctx, head)
	case len(head.Tail) > 0:
		trim := record.Trim{Segment: id, First: head.TailFirst, Count: len(head.Tail), Seen: head}
		if err := r.add(ctx, trim, runsOf(head.Tail)...); err != nil {
			return err
		}
		if err := r.flush(ctx); err != nil {
			return err
		}
	}
	for item, err := range meta.Items(ctx, r.Meta, record.PagesFrom(id, 0, maxPages)) {
		if err != nil {
			return err
		}
		if err := r.page(ctx, item); err != nil {
			return err
		}
	}
	return r.flush(ctx)
}

// cursors removes those of some subscriptions in a segment.
func (r *removing) cursors(ctx context.Context, subs []queue.SubscriptionID, id queue.SegmentID) error {
	for _, sub := range subs {
		if err := r.partition(ctx, record.CursorPK(sub, id)); err != nil {
			return err
		}
	}
	return r.flush(ctx)
}

// delayed empties the delayed index, and removes the forwards and load samples.
func (r *removing) delayed(ctx context.Context) error {
	shards, err := record.DelayShardsOf(ctx, r.Meta, r.removal.Topic)
	if err != nil {
		return err
	}
	for shard := range shards {
		entries := meta.Range{PK: record.DelayedPK(r.removal.Topic, shard), To: record.DelayedEnd, Limit: lookLimit}
		for item, err := range meta.Items(ctx, r.Meta, entries) {
			if err != nil {
				return err
			}
			d, ok := item.Record.(*record.Delayed)
			if !ok {
				continue
			}
			waiting := d.Waiting()
			op := meta.Op(meta.Delete{Key: d.Key(), If: meta.At(item.Version), Kind: meta.KindDelayed})
			if len(waiting) > maxRuns {
				// Too many for one garbage record: the next pass finds the rest.
				waiting = waiting[:maxRuns]
				op = r.shorten(d, item.Version, waiting)
			}
			if err := r.add(ctx, op, runsOf(waiting)...); err != nil {
				return err
			}
		}
	}
	for _, pk := range []string{record.ForwardPK(r.removal.Topic), record.LoadSamplePK(r.removal.Topic), record.RetainedPK(r.removal.Topic), record.ReadersPK(r.removal.Topic)} {
		if err := r.partition(ctx, pk); err != nil {
			return err
		}
	}
	return r.flush(ctx)
}

// shorten marks some refs of an entry as gone.
func (r *removing) shorten(d *record.Delayed, version meta.Version, refs []record.Ref) meta.Op {
	last := refs[len(refs)-1]
	upTo := last.First + last.Count - d.Ref.First
	rest := *d
	rest.Removed = make([]uint32, 0, len(d.Slots))
	for i := range upTo {
		rest.Removed = append(rest.Removed, i)
	}
	for _, i := range d.Removed {
		if i >= upTo {
			rest.Removed = append(rest.Removed, i)
		}
	}
	return meta.Put{Record: &rest, If: meta.At(version), Version: meta.NewVersion(r.IDs)}
}

// finish removes the records by which all others are found, and the removal's own at the very end.
func (r *removing) finish(ctx context.Context) error {
	if topic := r.removal.Topic; r.removal.Subscription == "" {
		for _, pk := range []string{record.TopicPK(topic), record.ArchivePK(topic)} {
			if err := r.descriptors(ctx, pk); err != nil {
				return err
			}
		}
		if err := r.forget(ctx, &record.Archive{Topic: topic}); err != nil {
			return err
		}
		if err := r.forget(ctx, &record.Topic{ID: topic}); err != nil {
			return err
		}
	}
	_, err := r.Meta.Apply(ctx, meta.Delete{Key: r.removal.Key(), If: meta.At(r.version), Kind: meta.KindRemoval})
	return ignoreRefusal(err)
}

// descriptors removes the segments that a partition describes.
func (r *removing) descriptors(ctx context.Context, pk string) error {
	for item, err := range meta.Items(ctx, r.Meta, meta.Range{PK: pk}) {
		if err != nil {
			return err
		}
		var id queue.SegmentID
		switch rec := item.Record.(type) {
		case *record.Segment:
			id = rec.ID
		case *record.ArchivedSegment:
			id = rec.ID
		default:
			continue
		}
		for _, op := range []meta.Delete{
			{Key: record.HeadKey(id), Kind: meta.KindHead},
			{Key: record.LeaseKey(LeaseName(id)), Kind: meta.KindLease},
			{Key: item.Record.Key(), Kind: item.Record.Kind()},
		} {
			if err := r.add(ctx, op); err != nil {
				return err
			}
		}
	}
	return r.flush(ctx)
}
