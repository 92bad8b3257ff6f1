package compact

import (
	"context"
	"errors"
	"slices"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// removalPass is one pass over the records of a deleted topic or subscription ID.
type removalPass struct {
	*deleteBatch
	removal *record.Removal
	version meta.Version
	// lineage is set if the topic is a fork. forked is set if the topic has forks, which keep its segments alive.
	lineage record.Lineage
	forked  bool
	// hasSpentMarks is set for the dead-letter topic of a job queue.
	hasSpentMarks bool
}

func (s *Service) newRemovalPass(removal *record.Removal, version meta.Version) *removalPass {
	return &removalPass{deleteBatch: &deleteBatch{Service: s, commit: s.transact}, removal: removal, version: version}
}

// execute continues the removal of a topic, or of the cursors of a subscription ID. The first step stops
// everything that could still change the topic. Then passes, one grace period apart, delete what they find, until a
// pass finds nothing. Every step is conditional or idempotent, so any number of processes may work on a removal and may
// stop anywhere.
func (r *removalPass) execute(ctx context.Context) (removed int, err error) {
	removal := r.removal
	if removal.Pending {
		// After this write, the transaction that would create the topic fails its condition.
		next := *removal
		next.Pending = false
		if saved, err := r.save(ctx, &next); err != nil || !saved {
			return 0, err // the topic was created, or another process is removing it
		}
	}
	if r.removal.Subscription == "" && !r.removal.Dead {
		return 0, r.completeDeletion(ctx)
	}
	if r.removal.HeldByForks {
		r.requestRepack(removal.Topic) // a deleted topic gets no visits, so this replaces a request that a restart has lost
		topic, _, err := meta.Fetch[*record.Topic](ctx, r.Meta, record.TopicKey(removal.Topic))
		if ignoreNotFound(err) != nil {
			return 0, err
		}
		// Once the forks are gone, a new pass starts at the first segment.
		return 0, r.reschedule(ctx, err == nil && len(topic.Forks) > 0)
	}
	switch err := r.runTurn(ctx); {
	case errors.Is(err, errOutOfTime):
		stopped := *r.removal
		stopped.Found = stopped.Found || r.found || r.forked && stopped.Subscription == "" // the forks may be gone when it resumes
		_, saveErr := r.save(ctx, &stopped)                                                // the next turn resumes here
		return 0, errors.Join(err, saveErr)
	case err != nil:
		return 0, err
	case r.removal.Found || r.found:
		return 0, r.reschedule(ctx, false)
	case r.removal.Subscription != "":
	case r.forked:
		return 0, r.reschedule(ctx, true)
	default:
		if done, err := r.leaveParent(ctx, r.lineage); err != nil || !done {
			return 0, err
		}
	}
	return 1, r.finish(ctx)
}

// save updates the removal record. saved is false if another process has changed it.
func (r *removalPass) save(ctx context.Context, next *record.Removal) (saved bool, err error) {
	put := meta.Put{Record: next, If: meta.At(r.version), Version: meta.NewVersion(r.IDs)}
	if _, err := r.Meta.Apply(ctx, put); err != nil {
		return false, ignoreConditionFailed(err)
	}
	r.removal, r.version = next, put.Version
	return true, nil
}

// reschedule schedules another pass a grace period from now, in one transaction with the given ops.
func (r *removalPass) reschedule(ctx context.Context, held bool, with ...meta.Op) error {
	next := &record.Removal{
		Due: r.Clock.Millis().Add(queue.GracePeriod), Topic: r.removal.Topic, Name: r.removal.Name,
		Subscription: r.removal.Subscription, ResultIndex: r.removal.ResultIndex, Round: r.removal.Round, Dead: true, HeldByForks: held,
	}
	_, err := r.Meta.Transact(ctx, append([]meta.Op{
		meta.Delete{Key: r.removal.Key(), If: meta.At(r.version), Kind: meta.KindRemoval},
		record.PutRemoval(next, r.IDs),
	}, with...))
	return ignoreConditionFailed(err)
}

// completeDeletion completes a topic deletion whose caller may have crashed: it seals all heads and frees the name.
func (r *removalPass) completeDeletion(ctx context.Context) error {
	segments, _, err := r.readTopic(ctx)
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
			err = ignoreConditionFailed(err)
		}
		if err != nil && !queue.Is(err, queue.KindNotFound) {
			return err
		}
	}
	// Schedule retention passes. They free the messages that ancestors kept for this topic, and those of its own
	// messages that its forks do not need.
	now := r.Clock.Millis()
	wakeups := r.lineage.WakeAncestors(now, r.IDs)
	if r.forked {
		r.requestRepack(r.removal.Topic)
		work := &record.RetentionWork{Due: now.Add(queue.GracePeriod), Topic: r.removal.Topic}
		wakeups = append(wakeups, meta.Put{Record: work, Version: meta.NewVersion(r.IDs)})
	}
	return r.reschedule(ctx, false, wakeups...)
}

func (r *removalPass) seal(ctx context.Context, head *record.Head) error {
	if head.Sealed {
		return nil
	}
	_, err := r.Meta.Apply(ctx, record.Seal{Segment: head.Segment, Epoch: head.Epoch})
	return err
}

// readTopic returns the topic's segments, including archived ones, sorted by ID, and its subscriptions.
func (r *removalPass) readTopic(ctx context.Context) (segments []queue.SegmentID, subs []*record.Subscription, err error) {
	for item, err := range meta.Items(ctx, r.Meta, meta.Range{PK: record.TopicPK(r.removal.Topic)}) {
		if err != nil {
			return nil, nil, err
		}
		switch rec := item.Record.(type) {
		case *record.Segment:
			segments = append(segments, rec.ID)
		case *record.Topic:
			r.forked = len(rec.Forks) > 0
			r.hasSpentMarks = rec.JobQueueMark().Part == record.PartDeadLetters
		case *record.Fork:
			r.lineage = r.lineage.With(rec)
		case *record.Subscription:
			subs = append(subs, rec)
		}
	}
	// Read the archive last: a segment is added to it before it leaves the topic's partition.
	for seg, err := range meta.Records[*record.ArchivedSegment](ctx, r.Meta, meta.Range{PK: record.ArchivePK(r.removal.Topic)}) {
		if err != nil {
			return nil, nil, err
		}
		segments = append(segments, seg.ID)
	}
	slices.Sort(segments)
	return slices.Compact(segments), subs, nil
}

// runTurn is run for one turn, so that a large topic does not hold up other work. The turn ends only after a deletion, which
// ensures progress.
func (r *removalPass) runTurn(ctx context.Context) error {
	turnEnd := r.Clock.Millis().Add(turnTime)
	r.commit = func(ctx context.Context, ops []meta.Op) error {
		if err := r.transact(ctx, ops); err != nil {
			return err
		}
		return r.checkTurn(turnEnd)
	}
	defer func() { r.commit = r.transact }()
	return r.run(ctx)
}

// run deletes the records and files of the topic or subscription ID.
func (r *removalPass) run(ctx context.Context) error {
	segments, subs, err := r.readTopic(ctx)
	if err != nil {
		return err
	}
	ids, rounds := []queue.SubscriptionID{r.removal.Subscription}, []queue.SubscriptionID{r.removal.Round}
	whole := r.removal.Subscription == ""
	if whole {
		ids = ids[:0]
		for _, sub := range subs {
			ids, rounds = append(ids, sub.ID), append(rounds, sub.Round.ID)
			if sub.Seek != nil {
				ids = append(ids, sub.Seek.ID)
			}
		}
	}
	all, err := r.withInherited(ctx, segments)
	if err != nil {
		return err
	}
	for _, id := range all {
		if id <= r.removal.After {
			continue
		}
		if err := checkTime(ctx); err != nil {
			return err
		}
		_, own := slices.BinarySearch(segments, id)
		if whole && own && !r.forked {
			if err := r.emptySegment(ctx, id); err != nil {
				return err
			}
		}
		owners := ids
		if whole && own { // the group of an inherited segment belongs to an ancestor
			owners = append(slices.Clip(ids), record.CursorGroupID)
		}
		if err := r.deleteCursors(ctx, owners, id); err != nil {
			return err
		}
		next := *r.removal
		next.After, next.Found = id, next.Found || r.found
		r.removal = &next
	}
	for _, id := range ids {
		if err := r.deletePartition(ctx, record.ConsumersKey(id).PK); err != nil {
			return err
		}
	}
	if err := r.deleteJobIndexes(ctx, subs); err != nil {
		return err
	}
	for _, round := range rounds { // after the cursors, whose updates would create the counters again
		if err := r.deleteJobCounters(ctx, round); err != nil {
			return err
		}
	}
	if !whole {
		return r.flush(ctx)
	}
	if err := r.deleteTopicState(ctx); err != nil {
		return err
	}
	if _, err := r.deleteFiles(ctx, r.removal.Topic, func(string) (bool, error) {
		r.found = true
		return true, nil
	}); err != nil {
		return err
	}
	for _, sub := range subs {
		if err := r.add(ctx, meta.Delete{Key: sub.Key(), Kind: meta.KindSubscription}); err != nil {
			return err
		}
	}
	return r.flush(ctx)
}

// emptySegment empties a segment. It clears the tail first, so that no roll can create another page, and then deletes
// the pages.
func (r *removalPass) emptySegment(ctx context.Context, id queue.SegmentID) error {
	head, _, err := meta.Fetch[*record.Head](ctx, r.Meta, record.HeadKey(id))
	switch {
	case queue.Is(err, queue.KindNotFound):
	case err != nil:
		return err
	case !head.Sealed:
		r.found = true // its grace period starts now
		return r.seal(ctx, head)
	case len(head.Tail) > 0:
		trim := record.Trim{Segment: id, First: head.TailFirst, Count: len(head.Tail), Seen: head}
		if err := r.add(ctx, trim, record.RunsIn(head)...); err != nil {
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
		if err := r.deletePage(ctx, item); err != nil {
			return err
		}
	}
	return r.flush(ctx)
}

// deleteCursors deletes the cursors that the given subscriptions have in a segment.
func (r *removalPass) deleteCursors(ctx context.Context, subs []queue.SubscriptionID, id queue.SegmentID) error {
	for _, sub := range subs {
		if err := r.deleteCursor(ctx, sub, id); err != nil {
			return err
		}
	}
	return r.flush(ctx)
}

// deleteJobCounters deletes the counters of a round, unless that is empty.
func (r *removalPass) deleteJobCounters(ctx context.Context, round queue.SubscriptionID) error {
	if round == "" {
		return nil
	}
	counters, err := record.FetchJobCounters(ctx, r.Meta, round)
	if err != nil {
		return err
	}
	for _, c := range counters {
		if err := r.add(ctx, deleteOp(c)); err != nil {
			return err
		}
	}
	return nil
}

// deleteTopicState deletes the topic's delayed entries, redirects, load samples, retention state and reader groups.
func (r *removalPass) deleteTopicState(ctx context.Context) error {
	shards, err := record.DelayShardsOf(ctx, r.Meta, r.removal.Topic)
	if err != nil {
		return err
	}
	for shard := range shards {
		entries := meta.Range{PK: record.DelayedPK(r.removal.Topic, shard), To: record.DelayedEnd, Limit: listLimit}
		for item, err := range meta.Items(ctx, r.Meta, entries) {
			if err != nil {
				return err
			}
			d, ok := item.Record.(*record.Delayed)
			if !ok {
				continue
			}
			if err := r.deleteEntry(ctx, d, item.Version); err != nil {
				return err
			}
		}
	}
	for _, pk := range []string{
		record.RedirectPK(r.removal.Topic), record.LoadSamplePK(r.removal.Topic), record.RetainedPK(r.removal.Topic),
		record.ReadersPK(r.removal.Topic),
	} {
		if err := r.deletePartition(ctx, pk); err != nil {
			return err
		}
	}
	return r.flush(ctx)
}

// deleteEntry deletes a delayed entry. If it has too many runs for one garbage record, that takes several transactions.
func (r *removalPass) deleteEntry(ctx context.Context, d *record.Delayed, version meta.Version) error {
	waiting := d.Waiting()
	for ; len(waiting) > maxRuns; waiting = waiting[maxRuns:] {
		put := r.shorten(d, version, waiting[:maxRuns])
		if err := r.add(ctx, put, runsOf(waiting[:maxRuns])...); err != nil {
			return err
		}
		if err := r.flush(ctx); err != nil {
			return err
		}
		version = put.Version
	}
	return r.add(ctx, meta.Delete{Key: d.Key(), If: meta.At(version), Kind: meta.KindDelayed}, runsOf(waiting)...)
}

// shorten returns the op that marks the messages of refs as removed from a delayed entry.
func (r *removalPass) shorten(d *record.Delayed, version meta.Version, refs []record.Ref) meta.Put {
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

// finish deletes the records through which all others are found, and the removal record last.
func (r *removalPass) finish(ctx context.Context) error {
	if topic := r.removal.Topic; r.removal.Subscription == "" {
		r.removedPurges.Delete(topic)
		r.repacks.forget(topic)
		for _, pk := range []string{record.TopicPK(topic), record.ArchivePK(topic)} {
			if err := r.deleteSegments(ctx, pk); err != nil {
				return err
			}
		}
		if err := r.deleteRecord(ctx, &record.Archive{Topic: topic}); err != nil {
			return err
		}
		if err := r.deleteRecord(ctx, &record.Topic{ID: topic}); err != nil {
			return err
		}
	}
	_, err := r.Meta.Apply(ctx, meta.Delete{Key: r.removal.Key(), If: meta.At(r.version), Kind: meta.KindRemoval})
	return ignoreConditionFailed(err)
}

// deleteSegments deletes the segment descriptors of a partition, each with its head and lease.
func (r *removalPass) deleteSegments(ctx context.Context, pk string) error {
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

// withInherited returns a topic's own segments and those that it inherits, sorted by ID. A fork has cursors in both.
func (r *removalPass) withInherited(ctx context.Context, own []queue.SegmentID) ([]queue.SegmentID, error) {
	all := slices.Clone(own)
	for seg, err := range r.lineage.Inherited(ctx, r.Meta, "", 0) {
		if err != nil {
			return nil, err
		}
		all = append(all, seg.ID)
	}
	slices.Sort(all)
	return all, nil
}

// leaveParent takes a fork that is being removed off its parent's list, and then deletes its lineage records.
func (r *removalPass) leaveParent(ctx context.Context, lineage record.Lineage) (done bool, _ error) {
	if f := lineage.Origin(); f != nil {
		parent, version, err := meta.Fetch[*record.Topic](ctx, r.Meta, record.TopicKey(f.Parent))
		if err == nil && slices.Contains(parent.Forks, f.Topic) {
			next := *parent
			next.Forks = slices.DeleteFunc(slices.Clone(next.Forks), func(id queue.TopicID) bool { return id == f.Topic })
			put := meta.Put{Record: &next, If: meta.At(version), Version: meta.NewVersion(r.IDs)}
			_, err = r.Meta.Transact(ctx, append(lineage.WakeAncestors(r.Clock.Millis(), r.IDs), put))
		}
		if ignoreNotFound(err) != nil {
			return false, ignoreConditionFailed(err)
		}
	}
	for _, f := range lineage {
		if err := r.add(ctx, meta.Delete{Key: f.Key(), Kind: f.Kind()}); err != nil {
			return false, err
		}
	}
	return true, r.flush(ctx)
}
