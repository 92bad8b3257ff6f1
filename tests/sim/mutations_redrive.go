package sim

import (
	"bytes"
	"context"
	"math/rand/v2"
	"slices"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func redriveMutations() []Mutation {
	all := []Mutation{
		{Name: "redrive settles before it appends", Records: func(s meta.Store, _ *rand.Rand) meta.Store { return settlesFirst{s} }},
		{Name: "redrive does not settle", Records: func(s meta.Store, _ *rand.Rand) meta.Store {
			return &mutant{Store: s, ops: func(ops []meta.Op) []meta.Op {
				if isRedriveStep(ops) {
					return slices.Delete(ops, 1, 2)
				}
				return ops
			}}
		}},
		each("redrive ignores its record's version", func(p meta.Put, _ *rand.Rand) meta.Op {
			if p.Record.Kind() == meta.KindRedrive {
				p.If = meta.Any()
			}
			return p
		}),
		each("redrive is for all subscriptions", func(a record.Append, _ *rand.Rand) meta.Op {
			a.Refs = slices.Clone(a.Refs)
			for i := range a.Refs {
				a.Refs[i].Headers = bytes.Replace(a.Refs[i].Headers, []byte(queue.HeaderRedriveSubscription), []byte("spillway-redrive-subscriptiox"), 1)
			}
			return a
		}),
		onSubscription("pause is not stored", func(sub *record.Subscription) { sub.Paused = false }),
		onSubscription("purge skips nothing", func(sub *record.Subscription) { sub.Cut, sub.Behind = nil, 0 }),
	}
	for i := range all {
		all[i].Workload = "redrive"
	}
	return all
}

func onSubscription(name string, alter func(*record.Subscription)) Mutation {
	return each(name, func(p meta.Put, _ *rand.Rand) meta.Op {
		if sub, ok := p.Record.(*record.Subscription); ok {
			other := *sub
			alter(&other)
			p.Record = &other
		}
		return p
	})
}

// isRedriveStep reports whether ops are a redrive's record, the update of its cursor, and appends.
func isRedriveStep(ops []meta.Op) bool { return len(ops) > 2 && ops[0].Name() == "put redrive" }

// settlesFirst updates the cursor in a write of its own. That only does harm if the rest is refused.
type settlesFirst struct{ meta.Store }

// Transact implements meta.Store.
func (s settlesFirst) Transact(ctx context.Context, ops []meta.Op) ([]meta.Result, error) {
	if !isRedriveStep(ops) {
		return s.Store.Transact(ctx, ops)
	}
	if _, err := s.Apply(ctx, ops[1]); err != nil {
		return nil, err
	}
	rest := slices.Clone(ops)
	rest[1] = meta.Check{Key: ops[1].Target(), If: meta.Present(), Kind: meta.KindCursor}
	return s.Store.Transact(ctx, rest)
}
