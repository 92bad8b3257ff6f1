package sim

import (
	"cmp"
	"context"
	"math/rand/v2"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

func activityMutations() []Mutation {
	all := []Mutation{
		{Name: "an entry is written after the commit", Records: func(s meta.Store, _ *rand.Rand) meta.Store { return &lateEntries{Store: s} }},
		onEntryDelete("the leader deletes an entry at any version", func(d meta.Delete) meta.Op {
			d.If = meta.Any()
			return d
		}),
		onEntryPut("the leader postpones an entry at any version", func(p meta.Put, entry record.Activity) meta.Op {
			if entry.Due > entry.Until {
				p.If = meta.Any()
			}
			return p
		}),
		alterQueries("the leader deletes an entry while it is active", func(r meta.Record) meta.Record {
			if entry, ok := r.(*record.Activity); ok {
				altered := *entry
				altered.Until = min(entry.Until, entry.Since.Add(-3*time.Minute))
				return &altered
			}
			return r
		}),
		onEntryPut("the leader postpones an entry too far", func(p meta.Put, entry record.Activity) meta.Op {
			if entry.Due > entry.Until {
				entry.Due = entry.Due.Add(2 * time.Minute)
				p.Record = &entry
			}
			return p
		}),
		onEntryPut("the scan adds no entries", func(p meta.Put, entry record.Activity) meta.Op {
			if entry.Until == 0 {
				return nil
			}
			return p
		}),
		onEntryDelete("entries are never deleted", func(meta.Delete) meta.Op { return nil }).detectedBy(ruleIndexEmpties),
		alterQueries("the leader never finds an entry due", func(r meta.Record) meta.Record {
			if entry, ok := r.(*record.Activity); ok {
				altered := *entry
				altered.Due = entry.Due.Add(24 * time.Hour)
				return &altered
			}
			return r
		}).detectedBy(ruleIndexDelivers),
	}
	for i := range all {
		all[i].Name, all[i].Workload = "activity: "+all[i].Name, activityWorkload
		all[i].Rule = cmp.Or(all[i].Rule, ruleIndexCovers)
	}
	return all
}

func onEntryPut(name string, change func(meta.Put, record.Activity) meta.Op) Mutation {
	return mutateOps(name, func(p meta.Put, _ *rand.Rand) meta.Op {
		if entry, ok := p.Record.(*record.Activity); ok {
			return change(p, *entry)
		}
		return p
	})
}

func onEntryDelete(name string, change func(meta.Delete) meta.Op) Mutation {
	return mutateOps(name, func(d meta.Delete, _ *rand.Rand) meta.Op {
		if d.Kind == meta.KindActivity {
			return change(d)
		}
		return d
	})
}

// lateEntries reports success for a write of an entry, but executes it only after the next write.
type lateEntries struct {
	meta.Store
	held meta.Op
}

// Apply implements meta.Store.
func (s *lateEntries) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	if putsRecord[*record.Activity](op) && s.held == nil {
		s.held = op
		return meta.Result{}, nil
	}
	defer s.release(ctx)
	return s.Store.Apply(ctx, op)
}

// Transact implements meta.Store.
func (s *lateEntries) Transact(ctx context.Context, ops []meta.Op) ([]meta.Result, error) {
	defer s.release(ctx)
	return s.Store.Transact(ctx, ops)
}

func (s *lateEntries) release(ctx context.Context) {
	if s.held != nil {
		_, _ = s.Store.Apply(ctx, s.held) // its caller has a response already
		s.held = nil
	}
}
