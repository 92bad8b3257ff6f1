package sim

import (
	"context"
	"math/rand/v2"
	"slices"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// streamMutations returns at least one bug for each race of the streams workload.
func streamMutations() []Mutation {
	all := slices.Concat(nameMutations(), forkMutations(), sealAndFenceMutations(), truncateMutations())
	for i := range all {
		all[i].Streams = true
	}
	return all
}

func nameMutations() []Mutation {
	return []Mutation{
		mutateOps("rename overwrites its target", func(p meta.Put, _ *rand.Rand) meta.Op {
			if name, ok := p.Record.(*record.Name); ok && name.Former != "" {
				p.If = meta.Any()
			}
			return p
		}),
		{Name: "rename leaves the old name", Records: func(s meta.Store, _ *rand.Rand) meta.Store {
			return &mutant{Store: s, rewrite: func(ops []meta.Op) []meta.Op {
				if !slices.ContainsFunc(ops, notesRename) {
					return ops
				}
				return slices.DeleteFunc(ops, func(op meta.Op) bool { _, ok := op.(meta.Delete); return ok })
			}}
		}},
		mutateOps("rename does not notify the sweep", func(op meta.Op, _ *rand.Rand) meta.Op {
			if notesRename(op) {
				return nil
			}
			return op
		}).withPaidCompactor(), // the other compactor scans twice before it deletes, and rarely misses a topic both times
		onPut("re-pointing keeps the old topic", func(old, name *record.Name) {
			if old.IsLink() && name.Target != old.Target {
				*name = *old
			}
		}),
	}
}

func notesRename(op meta.Op) bool { return op.Target() == record.RenameMarkerKey() }

func forkMutations() []Mutation {
	return []Mutation{
		forkDespite("fork does not notice a split", func(now, read *record.Topic) bool { return now.Epoch > read.Epoch }),
		forkDespite("fork does not notice a deletion", func(now, _ *record.Topic) bool { return now.State == record.TopicDeleting }),
		onPut("fork leaves out segments that were split", func(_, f *record.Fork) { f.End.Behind = 0 }),
		onPut("delete forgets the forks", func(_, t *record.Topic) {
			if t.State == record.TopicDeleting {
				t.Forks = nil
			}
		}),
		{Name: "retention ignores forks", Records: func(s meta.Store, _ *rand.Rand) meta.Store { return emptyForks{s} }},
	}
}

func sealAndFenceMutations() []Mutation {
	return []Mutation{
		onPut("seal does not wait for delayed messages", func(_, t *record.Topic) {
			if t.Pending == record.StepDrain {
				t.Pending = record.StepSealHeads
			}
		}),
		omitBeside[record.RaiseFenceEpoch, record.RaiseFenceEpoch]("fence epochs are not raised"),
		onStored("a split does not notice a fence", func(p *meta.Put, old, put *record.Topic) {
			if put.Epoch > old.Epoch && put.FenceEpoch < old.FenceEpoch {
				p.If = meta.Any()
			}
		}),
		mutateOps("append ignores the expected offset", func(a record.Append, _ *rand.Rand) meta.Op {
			a.Next = nil
			return a
		}),
		omitBeside[record.CheckNext, record.Append]("only segments that get messages are checked"),
	}
}

func truncateMutations() []Mutation {
	return []Mutation{
		{Name: "truncate does not wait for caches", Unshared: true},
		onPut("a split forgets the truncation", func(old, t *record.Topic) {
			if old.ID != "" && t.Epoch > old.Epoch {
				t.Start = record.Cut{}
			}
		}),
		{Name: "acks are lost after a truncation", Records: func(s meta.Store, _ *rand.Rand) meta.Store {
			truncated := false
			return &mutant{Store: s, rewrite: func(ops []meta.Op) []meta.Op {
				return slices.DeleteFunc(ops, func(op meta.Op) bool {
					if _, ack := op.(record.AckUpdate); ack && truncated {
						truncated = false
						return true
					}
					p, ok := op.(meta.Put)
					truncated = truncated || ok && p.Record.Kind() == meta.KindRetained
					return false
				})
			}}
		}},
	}
}

type recordOf[T any] interface {
	*T
	meta.Record
}

// onPut returns a mutation that alters records of one type as they are put. old is the zero record if none was stored.
func onPut[T any, P recordOf[T]](name string, change func(old, put P)) Mutation {
	return onStored(name, func(p *meta.Put, old, put P) {
		other := *put
		change(old, &other)
		p.Record = P(&other)
	})
}

// onStored returns a mutation that alters the puts of one record type, given the stored record.
func onStored[T any, P recordOf[T]](name string, change func(p *meta.Put, old, put P)) Mutation {
	return Mutation{Name: name, Records: func(s meta.Store, _ *rand.Rand) meta.Store {
		m := &mutant{Store: s}
		m.rewrite = func(ops []meta.Op) []meta.Op {
			for i, op := range ops {
				p, _ := op.(meta.Put)
				if put, ok := p.Record.(P); ok {
					old, found := m.find(p.Target()).(P)
					if !found {
						old = new(T)
					}
					change(&p, old, put)
					ops[i] = p
				}
			}
			return ops
		}
		return m
	}}
}

// forkDespite returns a mutation that lets a fork overwrite a concurrent change of its parent.
func forkDespite(name string, changed func(now, read *record.Topic) bool) Mutation {
	return onStored(name, func(p *meta.Put, old, put *record.Topic) {
		if len(put.Forks) > len(old.Forks) && changed(old, put) {
			p.If = meta.Any()
		}
	})
}

// emptyForks makes the compactor believe that a fork without retention shares no data with a parent that has retention.
type emptyForks struct{ meta.Store }

// GetAll implements meta.Store.
func (s emptyForks) GetAll(ctx context.Context, keys []meta.Key) ([]meta.Item, error) {
	items, err := s.Store.GetAll(ctx, keys)
	for i := range items {
		if f, ok := items[i].Record.(*record.Fork); ok && s.ages(ctx, f.Parent) && !s.ages(ctx, f.Topic) {
			empty := *f
			empty.End, items[i].Record = record.Cut{}, &empty
		}
	}
	return items, err
}

func (s emptyForks) ages(ctx context.Context, id queue.TopicID) bool {
	t, _, err := meta.Fetch[*record.Topic](ctx, s, record.TopicKey(id))
	return err == nil && t.State != record.TopicDeleting && t.Config.Retention.Age > 0
}
