package sim

import (
	"math/rand/v2"
	"slices"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func retainMutations() []Mutation {
	return []Mutation{
		{Name: "retention deletes without a grace period", Records: func(s meta.Store, _ *rand.Rand) meta.Store {
			return &mutant{Store: s, ops: hasty}
		}},
		each("pages are deleted before the start is raised", func(record.Truncate, *rand.Rand) meta.Op { return nil }),
		{Name: "retention drops unfinished messages", Records: func(s meta.Store, _ *rand.Rand) meta.Store {
			return &mutant{Store: s, ops: greedy}
		}},
		{Name: "payloads expire by their creation", ByCreation: true},
	}
}

// hasty makes garbage of dropped pages and refs due at once.
func hasty(ops []meta.Op) []meta.Op {
	drops := slices.ContainsFunc(ops, func(op meta.Op) bool {
		d, ok := op.(meta.Delete)
		return ok && d.Kind == meta.KindPage || op.Name() == record.Trim{}.Name()
	})
	for i, op := range ops {
		if p, ok := op.(meta.Put); ok && drops && p.Record.Kind() == meta.KindGarbage {
			soon := *p.Record.(*record.Garbage) //nolint:forcetypeassert // by its kind
			soon.Due = soon.Due.Add(-queue.GracePeriod)
			p.Record = &soon
			ops[i] = p
		}
	}
	return ops
}

// greedy drops a whole segment where only what all subscriptions have finished is to go.
func greedy(ops []meta.Op) []meta.Op {
	finished := slices.ContainsFunc(ops, func(op meta.Op) bool {
		c, ok := op.(meta.Check)
		return ok && c.Kind == meta.KindSubscription
	})
	for i, op := range ops {
		if t, ok := op.(record.Truncate); ok && finished {
			ops[i] = alteredOp[record.Truncate]{t, func(t record.Truncate, cur *meta.Item) (*meta.Item, meta.Result, error) {
				if h, ok := cur.Record.(*record.Head); ok {
					t.Start = h.Next
				}
				return t.Change(cur)
			}}
		}
	}
	return ops
}

// expireByCreation removes payload records that expire as if their topics kept nothing.
func (m *model) expireByCreation(now queue.Millis) {
	for _, id := range m.order {
		for i := range m.logs[id].refs {
			r := &m.logs[id].refs[i].ref
			if r.GoneAt() != 0 && r.Created.Add(2*queue.GracePeriod) <= now {
				_, _ = m.w.truth.Apply(m.w.background(), meta.Delete{Key: record.PayloadKey(r.Object), Kind: meta.KindPayload})
			}
		}
	}
}
