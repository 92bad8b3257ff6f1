package compact

import (
	"context"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// emptyLife is how long an archived segment of which nothing is left stays: a reader that stopped in it learns there what follows.
const emptyLife = 7 * 24 * time.Hour

func (l *log) empty() bool { return l.head.Sealed && l.head.Start == l.head.Next }

// passEmpty notes in each subscription that it has finished the sealed segments of which nothing is left. Subscriptions that nobody
// reads do not do so themselves, and would keep the segments from being archived.
func (v *visit) passEmpty(ctx context.Context, all []*log) error {
	if !slices.ContainsFunc(all, func(l *log) bool { return !l.archived && l.empty() }) {
		return nil
	}
	there := make(map[queue.SegmentID]bool)
	for _, l := range all {
		there[l.ID] = true
	}
	for i, sub := range v.subs {
		done := make(map[queue.SegmentID]bool)
		for _, id := range sub.Drained {
			done[id] = true
		}
		next := *sub
		for _, l := range all { // predecessors come first
			waits := slices.ContainsFunc(l.Predecessors, func(id queue.SegmentID) bool { return there[id] && !done[id] })
			if done[l.ID] = done[l.ID] || sub.StartsAfter(l.Segment); done[l.ID] || waits || !l.empty() {
				continue
			}
			if done[l.ID] = true; !l.archived {
				next.Drained = append(slices.Clip(next.Drained), l.ID)
			}
		}
		if len(next.Drained) == len(sub.Drained) || len(next.Drained) > record.MaxDrained {
			continue
		}
		put := meta.Put{Record: &next, If: meta.At(v.subsAt[sub.Name]), Version: meta.NewVersion(v.IDs)}
		if _, err := v.Meta.Apply(ctx, put); err != nil {
			if err := ignoreRefusal(err); err != nil {
				return err
			}
			continue
		}
		v.subs[i], v.subsAt[sub.Name] = &next, put.Version
	}
	return nil
}

// spare reports whether nothing is left of an archived segment, and no fork has it.
func (v *visit) spare(l *log) bool {
	return l.archived && l.empty() && !l.paged && len(l.head.Tail) == 0 && !v.heirs.have(l.Epoch) && v.topic.State != record.TopicDeleting
}

// cursorOwners are the ids of subscriptions that may have cursors. Removals find those only in segments that still exist.
func (v *visit) cursorOwners(ctx context.Context) ([]queue.SubscriptionID, error) {
	if v.retired == nil {
		v.retired = []queue.SubscriptionID{}
		for r, err := range meta.Records[*record.Removal](ctx, v.Meta, meta.Range{PK: record.WorkPK(0)}) {
			if err != nil {
				return nil, err
			}
			if r.Topic == v.topic.ID && r.Subscription != "" {
				v.retired = append(v.retired, r.Subscription)
			}
		}
	}
	ids := slices.Clone(v.retired)
	for _, sub := range v.subs {
		ids = append(ids, sub.ID)
	}
	return ids, nil
}

// remove removes an archived segment of which nothing has been left for a while.
func (v *visit) remove(ctx context.Context, l *log) error {
	sum, version, err := meta.Fetch[*record.Archive](ctx, v.Meta, record.ArchiveKey(v.topic.ID))
	if err != nil {
		return err
	}
	d := &drops{Service: v.Service, commit: v.transact}
	owners, err := v.cursorOwners(ctx)
	if err != nil {
		return err
	}
	for _, sub := range owners {
		if err := d.partition(ctx, record.CursorPK(sub, l.ID)); err != nil {
			return err
		}
	}
	if err := d.flush(ctx); err != nil {
		return err
	}
	less := *sum
	less.Segments -= min(less.Segments, 1)
	_, err = v.Meta.Transact(ctx, []meta.Op{
		meta.Delete{Key: meta.Key{PK: record.ArchivePK(v.topic.ID), SK: record.ArchiveSK(l.Epoch, l.ID)}, If: meta.At(l.version), Kind: meta.KindArchivedSegment},
		meta.Delete{Key: record.HeadKey(l.ID), Kind: meta.KindHead},
		meta.Delete{Key: record.LeaseKey(LeaseName(l.ID)), Kind: meta.KindLease},
		meta.Put{Record: &less, If: meta.At(version), Version: meta.NewVersion(v.IDs)},
	})
	v.stay[l.ID] = err != nil
	return ignoreRefusal(err)
}
