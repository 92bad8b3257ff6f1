package sim

import (
	"context"
	"math/rand/v2"
	"reflect"
	"strings"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// keepSealed lets segments be archived as soon as two of a topic have been passed, in every other run. Runs with a fault
// that has nothing to do with it stay as they are.
func (w *world) keepSealed() int {
	if w.style.retention || w.opts.Seed%2 == 0 && (w.opts.Mutation == nil || w.opts.Streams || w.opts.Mutation.Archives) {
		return 1
	}
	return 0
}

// archived reports whether a segment that leaves its topic's partition is in the archive as it was.
func (m *model) archived(seg *record.Segment) bool {
	key := (&record.ArchivedSegment{Segment: *seg}).Key()
	have, _, err := meta.Fetch[*record.ArchivedSegment](m.w.background(), m.w.truth, key)
	return err == nil && reflect.DeepEqual(&have.Segment, seg) && int(have.Next) == len(m.log(seg.ID).msgs)
}

// position judges a subscription that was changed and not moved: it passes only what it has drained.
func (t *txn) position(c *change) {
	before, _ := c.before.(*record.Subscription)
	after, _ := c.after.(*record.Subscription)
	if before == nil || before.ID != after.ID {
		return
	}
	if _, deleting := t.m.deleting[after.Topic]; deleting {
		return // which has sealed the heads of open segments, for good
	}
	for _, id := range t.m.order {
		seg, log := t.m.segments[id], t.m.log(id)
		if seg == nil || seg.Topic != after.Topic {
			continue
		}
		end := &record.Head{Next: queue.Offset(len(log.msgs))}
		if after.StartOffset(seg, end) <= before.StartOffset(seg, end) && (seg.Sealed != 0 || !after.StartsAfter(seg)) {
			continue
		}
		cur, _, err := meta.Fetch[*record.Cursor](t.m.w.background(), t.m.w.truth, record.CursorKey(after.ID, id))
		if seg.Sealed == 0 || log.start < end.Next && (err != nil || cur.Committed < end.Next) {
			t.find("position", "%s passes %s, which it has not drained", after.Name, id)
		}
	}
}

// archiveMutations are faults of archived segments.
func archiveMutations() []Mutation {
	all := []Mutation{
		losing("segments are removed and not archived", meta.KindArchivedSegment),
		{Name: "archived segments are not found", Records: func(s meta.Store, _ *rand.Rand) meta.Store { return noArchive{s} }},
		each("subscriptions pass a segment that they need", func(p meta.Put, _ *rand.Rand) meta.Op {
			if sub, ok := p.Record.(*record.Subscription); ok && sub.Behind > 0 && len(sub.Cut) > 0 {
				less := *sub
				less.Cut = nil
				p.Record = &less
			}
			return p
		}),
	}
	for i := range all {
		all[i].Archives = true
	}
	return all
}

// noArchive finds no archived segments.
type noArchive struct{ meta.Store }

// Query implements meta.Store.
func (s noArchive) Query(ctx context.Context, q meta.Range) (meta.Page, error) {
	if strings.HasPrefix(q.PK, "a/") {
		return meta.Page{}, nil
	}
	return s.Store.Query(ctx, q)
}
