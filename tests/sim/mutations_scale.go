package sim

import (
	"context"
	"math/rand/v2"
	"slices"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// scaleMutations are faults of changes of segments.
func scaleMutations() []Mutation {
	return slices.Concat(changeMutations(), mapMutations(), archiveMutations())
}

// changeMutations are faults of the transaction that makes a change.
func changeMutations() []Mutation {
	return []Mutation{
		inChange("segment changes ignore the topic's version", func(p meta.Put) meta.Op {
			if p.Record.Kind() == meta.KindTopic {
				p.If = meta.Any()
			}
			return p
		}),
		inChange("segment changes ignore all versions", func(p meta.Put) meta.Op {
			p.If = meta.Any()
			return p
		}),
		inChange("successors' ranges end one slot early", func(p meta.Put) meta.Op {
			switch r := p.Record.(type) {
			case *record.Segment:
				if less := *r; r.Sealed == 0 {
					less.Range.Hi--
					p.Record = &less
				}
			case *record.Head:
				less := *r
				less.Range.Hi--
				p.Record = &less
			}
			return p
		}),
		without[record.Seal, meta.Put]("replaced segments' heads stay open"),
		inChange("replaced segments have no successors", func(p meta.Put) meta.Op {
			if seg, ok := p.Record.(*record.Segment); ok && seg.Sealed != 0 {
				less := *seg
				less.Successors = nil
				p.Record = &less
			}
			return p
		}),
		inChange("successors start in the old epoch", func(p meta.Put) meta.Op {
			switch r := p.Record.(type) {
			case *record.Topic:
				less := *r
				less.Epoch--
				p.Record = &less
			case *record.Segment:
				if less := *r; r.Sealed == 0 {
					less.Epoch--
					p.Record = &less
				}
			case *record.Head:
				less := *r
				less.Epoch--
				p.Record = &less
			}
			return p
		}),
		inChange("the leader's changes ignore the lease", func(p meta.Put) meta.Op {
			if p.Record.Kind() == meta.KindLease {
				return nil
			}
			return p
		}),
		inChange("segment changes record no event", func(p meta.Put) meta.Op {
			if p.Record.Kind() == meta.KindEvent {
				return nil
			}
			return p
		}),
	}
}

// mapMutations are faults of what is known of a topic's segments.
func mapMutations() []Mutation {
	return []Mutation{
		alterQueries("retry does not look in predecessors", func(r meta.Record) meta.Record {
			if seg, ok := r.(*record.Segment); ok {
				less := *seg
				less.Predecessors = nil
				return &less
			}
			return r
		}),
		alterQueries("merges go below the minimum", func(r meta.Record) meta.Record {
			if topic, ok := r.(*record.Topic); ok {
				less := *topic
				less.Config.MinSegments = 1
				return &less
			}
			return r
		}),
		alterQueries("splits go above the maximum", func(r meta.Record) meta.Record {
			if topic, ok := r.(*record.Topic); ok {
				more := *topic
				more.Config.MaxSegments = queue.MaxSegments
				return &more
			}
			return r
		}),
		{Name: "the segment map is out of date", Records: func(s meta.Store, _ *rand.Rand) meta.Store {
			return &oldMap{s, make(map[string]meta.Page), make(map[string]meta.Page)}
		}},
	}
}

// inChange makes other puts of those of a change of segments.
func inChange(name string, other func(p meta.Put) meta.Op) Mutation {
	return Mutation{Name: name, Records: func(s meta.Store, _ *rand.Rand) meta.Store {
		return &mutant{Store: s, ops: func(ops []meta.Op) []meta.Op {
			if !changesSegments(ops) {
				return ops
			}
			out := ops[:0]
			for _, op := range ops {
				if p, ok := op.(meta.Put); ok {
					op = other(p)
				}
				if op != nil {
					out = append(out, op)
				}
			}
			return out
		}}
	}}
}

func changesSegments(ops []meta.Op) bool {
	return len(ops) > 1 && slices.ContainsFunc(ops, func(op meta.Op) bool { _, ok := op.(record.Seal); return ok })
}

// alteredQueries shows other records in queries than the store holds. What a change writes back of them is put
// right, so that the fault is in the reading alone.
type alteredQueries struct {
	mutant
	show func(meta.Record) meta.Record
}

// alterQueries makes a mutation of what queries of a topic's partition show.
func alterQueries(name string, show func(meta.Record) meta.Record) Mutation {
	return Mutation{Name: name, Records: func(s meta.Store, _ *rand.Rand) meta.Store {
		m := &alteredQueries{show: show}
		m.Store = s
		m.ops = func(ops []meta.Op) []meta.Op {
			if !changesSegments(ops) {
				return ops
			}
			for i, op := range ops {
				if p, ok := op.(meta.Put); ok {
					p.Record = m.righted(p.Record)
					ops[i] = p
				}
			}
			return ops
		}
		return m
	}}
}

func (m *alteredQueries) righted(r meta.Record) meta.Record {
	switch r := r.(type) {
	case *record.Segment:
		if have, ok := m.find(r.Key()).(*record.Segment); ok {
			right := *r
			right.Predecessors = have.Predecessors
			return &right
		}
	case *record.Topic:
		if have, ok := m.find(r.Key()).(*record.Topic); ok {
			right := *r
			right.Config = have.Config
			return &right
		}
	}
	return r
}

// Query implements meta.Store.
func (m *alteredQueries) Query(ctx context.Context, q meta.Range) (meta.Page, error) {
	page, err := m.Store.Query(ctx, q)
	page.Items = slices.Clone(page.Items)
	for i := range page.Items {
		page.Items[i].Record = m.show(page.Items[i].Record)
	}
	return page, err
}

// oldMap answers queries of a topic's partition with what they were before its segments last changed.
type oldMap struct {
	meta.Store
	old, now map[string]meta.Page
}

// Query implements meta.Store.
func (m *oldMap) Query(ctx context.Context, q meta.Range) (meta.Page, error) {
	page, err := m.Store.Query(ctx, q)
	epoch, ok := epochIn(page)
	if err != nil || q.From != "" || !ok {
		return page, err
	}
	last, known := m.now[q.PK]
	if before, _ := epochIn(last); !known || before != epoch {
		m.now[q.PK] = page
		if known {
			m.old[q.PK] = last
		}
	}
	if old, ok := m.old[q.PK]; ok {
		return old, nil
	}
	return page, nil
}

// epochIn is the topic's epoch in a page of its partition.
func epochIn(p meta.Page) (queue.Epoch, bool) {
	for _, item := range p.Items {
		if topic, ok := item.Record.(*record.Topic); ok {
			return topic.Epoch, true
		}
	}
	return 0, false
}
