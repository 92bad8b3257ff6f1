package compact

import (
	"context"
	"maps"
	"reflect"
	"slices"

	"github.com/spillway-mq/spillway/internal/store/lease"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// drop truncates a segment where its cut says, and then frees what lies below. Who stops in between leaves pages below the start
// of the head, which the next visit finds.
func (v *visit) drop(ctx context.Context, l *log) error {
	return v.leased(ctx, l.ID, func(commit commitFunc) error {
		if l.cut > l.head.Start || l.below > l.head.Dropped {
			if err := v.truncate(ctx, commit, l); err != nil {
				return err
			}
		}
		return v.free(ctx, commit, l.head)
	})
}

// leased runs work whose transactions are made under the lease of a segment; the first one takes it. If another process has it, or
// something was changed since it was read, the topic is visited again soon.
func (v *visit) leased(ctx context.Context, id queue.SegmentID, work func(commitFunc) error) error {
	var of *lease.Held
	err := work(func(ctx context.Context, ops []meta.Op) (err error) {
		if of == nil {
			if of, err = v.lock(ctx, id); err != nil {
				return err
			}
		}
		return of.Commit(ctx, of.Value(), ops...)
	})
	if of != nil {
		if rerr := of.Release(ctx); err == nil {
			err = ignoreFenced(rerr)
		}
	}
	if _, refused := meta.AsConditionFailed(err); refused || queue.Is(err, queue.KindFenced) || queue.Is(err, queue.KindConflict) {
		v.busy, err = true, nil
	}
	return err
}

// truncate raises the start of a segment, and counts what that drops in the same transaction.
func (v *visit) truncate(ctx context.Context, commit commitFunc, l *log) error {
	// Bytes that a pass of compaction by key has counted before it stopped are counted again.
	cut := record.Truncate{Segment: l.ID, Start: l.cut, Dropped: min(l.below+l.bytes, l.head.Bytes)}
	if !v.limited() && l.below == 0 {
		cut.Dropped = 0 // topics without retention store nothing that earlier versions do not know
	}
	guards, err := v.guards(ctx, l)
	if err != nil {
		return err
	}
	write := func(ctx context.Context, ops []meta.Op) error {
		return commit(ctx, slices.Concat([]meta.Op{cut}, ops, guards))
	}
	if v.limited() {
		err = v.counted(ctx, []*log{l}, write)
	} else {
		err = write(ctx, nil)
	}
	if err == nil {
		head := *l.head
		head.Start, head.Dropped = cut.Start, cut.Dropped
		l.head = &head
	}
	return err
}

// counted gives the transaction that drops messages of segments the ops that count them. If some are dropped because all have
// finished them, it must be the same subscriptions still.
func (v *visit) counted(ctx context.Context, logs []*log, commit commitFunc) error {
	unread, err := v.unread(ctx, logs)
	if err != nil {
		return err
	}
	// Claims count the aged-out messages that they pass over in the same record. A consumer that lags by the whole retention age
	// does so all the time, and must not keep the compactor from dropping anything.
	for attempt := 1; ; attempt++ {
		err = v.commitCounts(ctx, logs, unread, commit)
		refused, ok := meta.AsConditionFailed(err)
		if !ok || refused.Key != v.kept.Key() || attempt == maxCountAttempts {
			return err
		}
		before := v.kept.Unread
		if !v.adoptUnread(ctx) {
			return err
		}
		if slices.ContainsFunc(v.subs, func(sub *record.Subscription) bool {
			return unread[sub.Name] > 0 && v.kept.Unread[sub.Name] != before[sub.Name] // a claim may have counted the same messages
		}) {
			if unread, err = v.unread(ctx, logs); err != nil {
				return err
			}
		}
	}
}

// maxCountAttempts bounds the attempts of a drop while claims change the topic's counts.
const maxCountAttempts = 20

// adoptUnread reads the topic's counts again and takes over what claims have added. It reports false if the read failed or another
// visit has changed the record.
func (v *visit) adoptUnread(ctx context.Context) bool {
	stored, version, err := meta.Fetch[*record.Retained](ctx, v.Meta, v.kept.Key())
	if err != nil || stored.Due != v.was || !maps.Equal(stored.Dropped, v.kept.Dropped) || !reflect.DeepEqual(stored.Move, v.kept.Move) {
		return false
	}
	v.kept.Unread, v.found = stored.Unread, meta.At(version)
	return true
}

// commitCounts makes one attempt of counted. unread is what each subscription loses.
func (v *visit) commitCounts(ctx context.Context, logs []*log, unread map[string]uint64, commit commitFunc) error {
	kept, added, lost := v.kept, record.Retained{}, uint64(0)
	kept.Unread = make(map[string]uint64)
	for _, sub := range v.subs { // and not those that were deleted
		if n := v.kept.Unread[sub.Name] + unread[sub.Name]; n > 0 {
			kept.Unread[sub.Name] = n
		}
		lost += unread[sub.Name]
	}
	for _, l := range logs {
		for reason, n := range l.dropped {
			kept, added = kept.With(reason, n, v.now), added.With(reason, n, 0)
		}
	}
	put := meta.Put{Record: &kept, If: v.found, Version: meta.NewVersion(v.IDs)}
	ops := []meta.Op{put}
	if added.Dropped[record.DropConsumed].Messages > 0 {
		for _, sub := range v.subs {
			ops = append(ops, meta.Check{Key: sub.Key(), If: meta.At(v.subsAt[sub.Name]), Kind: meta.KindSubscription})
		}
	}
	if err := commit(ctx, ops); err != nil {
		return err
	}
	v.kept, v.found, v.changed = kept, meta.At(put.Version), true
	if v.OnDrop != nil {
		v.OnDrop(added.Dropped, lost)
	}
	return nil
}

// guards are the ops that a truncation depends on. A sealed segment's descriptor is put again, so that who archives it at the same
// time adds up what is left. The topic must not have got a fork or a subscription since it was read, unless the messages have expired.
func (v *visit) guards(ctx context.Context, l *log) (ops []meta.Op, err error) {
	switch {
	case l.archived:
		sum, version, err := meta.Fetch[*record.Archive](ctx, v.Meta, record.ArchiveKey(v.topic.ID))
		if err != nil {
			return nil, err
		}
		less := *sum
		less.Subtract(uint64(l.cut-l.head.Start), l.bytes)
		ops = append(ops, meta.Put{Record: &less, If: meta.At(version), Version: meta.NewVersion(v.IDs)})
	case l.Sealed != 0:
		ops = append(ops, meta.Put{Record: l.Segment, If: meta.At(l.version), Version: meta.NewVersion(v.IDs)})
	}
	if v.limited() {
		ops = append(ops, meta.Check{Key: v.topic.Key(), If: meta.At(v.version), Kind: meta.KindTopic})
	}
	return ops, nil
}

// free deletes the pages wholly below the start of a head, and removes such refs from its tail, with garbage records for what they
// owned.
func (v *visit) free(ctx context.Context, commit commitFunc, head *record.Head) error {
	d := &drops{Service: v.Service, commit: commit}
	for item, err := range meta.Items(ctx, v.Meta, record.PagesFrom(head.Segment, 0, maxPages)) {
		if err != nil {
			return err
		}
		if p, ok := item.Record.(*record.RefPage); !ok || p.Next() > head.Start || v.young(p.Rolled) {
			break
		}
		if err := d.page(ctx, item); err != nil {
			return err
		}
		v.done.Pages++
	}
	n, next := 0, head.TailFirst
	for n < len(head.Tail) && next+queue.Offset(head.Tail[n].Count) <= head.Start && !v.young(head.Tail[n].VisibleAt()) {
		next += queue.Offset(head.Tail[n].Count)
		n++
	}
	if n > 0 {
		trim := record.Trim{Segment: head.Segment, First: head.TailFirst, Count: n, Seen: head}
		if err := d.add(ctx, trim, runsOf(head.Tail[:n])...); err != nil {
			return err
		}
	}
	return d.flush(ctx)
}
