package sim

import (
	"bytes"
	"context"
	"iter"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/core/ownership"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Mutation is a deliberate bug between the network and the stores, which the simulator's checks must detect.
type Mutation struct {
	Name string
	// Rule, if set, is the rule by which the mutation must be detected.
	Rule string
	// From is the first seed to try. It only shortens the search.
	From uint64
	// Records and Objects, if set, wrap the stores. The mutation has its own random generator.
	Records func(meta.Store, *rand.Rand) meta.Store
	Objects func(blob.Store, *rand.Rand) blob.Store
	// Calls, if set, alters the calls that an instance receives from others.
	Calls func(method ownership.Method, request []byte) []byte
	// Often is a value of Options.Often that detects the mutation quickly.
	Often []string
	// Streams means that the mutation needs Options.Streams.
	Streams bool
	// Workload is the Options.Workload that the mutation needs.
	Workload string
	// Archives enables early archiving of segments, as in runs without a mutation.
	Archives bool
	// ClockAhead makes every instance's clock run ahead by more than the model tolerates.
	ClockAhead time.Duration
	// ByCreation makes payload records expire too early, based on their creation time.
	ByCreation bool
	// Unshared makes each process assume that it is the only one.
	Unshared bool

	// failoverBug removes one of the protections against failovers.
	failoverBug failoverBug
	// paidCompactor gives every instance the compactor of a store that charges for requests.
	paidCompactor bool
	// signalBug breaks the relays of a run with Signals.
	signalBug signalBug
	// revertBug breaks the queues of a run with Reverts.
	revertBug revertBug
	// gateBug breaks the deletion gate of each process of the copies workload.
	gateBug gateBug
	// startIgnoresExpiry lets the handlers of the jobs workload start claims that have expired.
	startIgnoresExpiry bool
}

func (m Mutation) withPaidCompactor() Mutation {
	m.paidCompactor = true
	return m
}

func (m Mutation) detectedBy(rule string) Mutation {
	m.Rule = rule
	return m
}

// mutant is a store that executes different ops from those it was given.
type mutant struct {
	meta.Store
	// rewrite returns the ops to execute for a call.
	rewrite func(ops []meta.Op) []meta.Op
	// intercept, if set, may return a result without calling the store.
	intercept func(op meta.Op) (meta.Result, bool)
}

// Apply implements meta.Store.
func (m *mutant) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	if m.intercept != nil {
		if res, ok := m.intercept(op); ok {
			return res, nil
		}
	}
	ops := m.rewrite([]meta.Op{op})
	if len(ops) == 0 {
		return meta.Result{Item: meta.Item{Record: m.find(op.Target())}, Before: m.find(op.Target())}, nil
	}
	return m.Store.Apply(ctx, ops[0])
}

// Transact implements meta.Store. An omitted op returns the unchanged record.
func (m *mutant) Transact(ctx context.Context, ops []meta.Op) ([]meta.Result, error) {
	kept := m.rewrite(slices.Clone(ops))
	out := make([]meta.Result, len(ops))
	if len(kept) > 0 {
		res, err := m.Store.Transact(ctx, kept)
		if err != nil {
			return nil, err
		}
		for i := range kept {
			for j := range ops {
				if ops[j].Target() == kept[i].Target() {
					out[j] = res[i]
				}
			}
		}
	}
	for i := range out {
		if out[i].Item.Record == nil {
			out[i].Item.Record = m.find(ops[i].Target())
			out[i].Before = out[i].Item.Record
		}
	}
	return out, nil
}

func (m *mutant) find(key meta.Key) meta.Record {
	item, err := m.Get(context.Background(), key)
	if err != nil {
		return nil
	}
	return item.Record
}

// mutateOps returns a mutation that rewrites the ops of type T. An op is omitted if change returns nil.
func mutateOps[T meta.Op](name string, change func(op T, rng *rand.Rand) meta.Op) Mutation {
	return Mutation{Name: name, Records: func(s meta.Store, rng *rand.Rand) meta.Store {
		return &mutant{Store: s, rewrite: func(ops []meta.Op) []meta.Op {
			out := ops[:0]
			for _, op := range ops {
				if t, ok := op.(T); ok {
					op = change(t, rng)
				}
				if op != nil {
					out = append(out, op)
				}
			}
			return out
		}}
	}}
}

// omitBeside returns a mutation that omits ops of type T from calls that also contain an op of type Beside.
func omitBeside[T, Beside meta.Op](name string) Mutation {
	return Mutation{Name: name, Records: func(s meta.Store, _ *rand.Rand) meta.Store {
		return &mutant{Store: s, rewrite: func(ops []meta.Op) []meta.Op {
			if !slices.ContainsFunc(ops, func(op meta.Op) bool { _, ok := op.(Beside); return ok }) {
				return ops
			}
			return slices.DeleteFunc(ops, func(op meta.Op) bool { _, ok := op.(T); return ok })
		}}
	}}
}

// alteredOp wraps an op and replaces its effect.
type alteredOp[T meta.Op] struct {
	op     T
	change func(op T, cur *meta.Item) (*meta.Item, meta.Result, error)
}

// Target implements meta.Op.
func (l alteredOp[T]) Target() meta.Key { return l.op.Target() }

// Name implements meta.Op.
func (l alteredOp[T]) Name() string { return l.op.Name() }

// Change implements meta.Op.
func (l alteredOp[T]) Change(cur *meta.Item) (*meta.Item, meta.Result, error) {
	return l.change(l.op, cur)
}

// onHead returns a mutation that evaluates appends against a head that pretend has altered.
func onHead(name string, pretend func(a *record.Append, h *record.Head)) Mutation {
	return mutateOps(name, func(a record.Append, _ *rand.Rand) meta.Op {
		payload := a.Payload
		if payload != nil {
			return a // the store would not write the payload of a wrapped op
		}
		return alteredOp[record.Append]{a, func(a record.Append, cur *meta.Item) (*meta.Item, meta.Result, error) {
			if cur == nil {
				return a.Change(cur)
			}
			h, _ := cur.Record.(*record.Head)
			other := *h
			pretend(&a, &other)
			next, res, err := a.Change(&meta.Item{Record: &other, Version: cur.Version})
			if err != nil {
				return nil, res, err
			}
			made, _ := next.Record.(*record.Head)
			n := *made
			n.Tail, n.Sealed, n.ProducersEvicted = slices.Concat(h.Tail, a.Refs), h.Sealed, h.ProducersEvicted
			item := &meta.Item{Record: &n, Version: cur.Version}
			res.Item = *item
			return item, res, nil
		}}
	})
}

// onCursor returns a mutation that lets pretend alter an op of type T, or its cursor, before the op is applied.
func onCursor[T meta.Op](name string, pretend func(op *T, c *record.Cursor)) Mutation {
	return mutateOps(name, func(op T, _ *rand.Rand) meta.Op {
		return alteredOp[T]{op, func(op T, cur *meta.Item) (*meta.Item, meta.Result, error) {
			if cur == nil {
				return op.Change(cur)
			}
			c, _ := cur.Record.(*record.Cursor)
			other := *c
			pretend(&op, &other)
			return op.Change(&meta.Item{Record: &other, Version: cur.Version})
		}}
	})
}

// blobMutant loses objects.
type blobMutant struct {
	blob.Store
	rng *rand.Rand
}

// Create implements blob.Store, but silently drops some objects.
func (b *blobMutant) Create(ctx context.Context, prefix string, data []byte) (string, error) {
	if b.rng.IntN(3) == 0 {
		return prefix + strings.Repeat("0", 16), nil
	}
	return b.Store.Create(ctx, prefix, data)
}

// staleReads returns the previous state of a head from Get.
type staleReads struct {
	meta.Store
	old map[meta.Key]meta.Item
	now map[meta.Key]meta.Item
}

// Get implements meta.Store.
func (s *staleReads) Get(ctx context.Context, key meta.Key) (meta.Item, error) {
	item, err := s.Store.Get(ctx, key)
	if err != nil || item.Record.Kind() != meta.KindHead {
		return item, err
	}
	if last, ok := s.now[key]; !ok || last.Record != item.Record {
		s.old[key], s.now[key] = last, item
	}
	if old := s.old[key]; old.Record != nil {
		return old, nil
	}
	return item, nil
}

// acksEarly reports success for some appends without executing them.
func acksEarly(s meta.Store, rng *rand.Rand) meta.Store {
	m := &mutant{Store: s, rewrite: func(ops []meta.Op) []meta.Op { return ops }}
	m.intercept = func(op meta.Op) (meta.Result, bool) {
		a, ok := op.(record.Append)
		h, _ := m.find(op.Target()).(*record.Head)
		if !ok || h == nil || rng.IntN(20) > 0 {
			return meta.Result{}, false
		}
		next, res, err := a.Change(&meta.Item{Record: h})
		if err != nil {
			return meta.Result{}, false
		}
		res.Item = *next
		return res, true
	}
	return m
}

// tornTransactions executes only the first op of some transactions.
func tornTransactions(s meta.Store, rng *rand.Rand) meta.Store {
	return &mutant{Store: s, rewrite: func(ops []meta.Op) []meta.Op {
		if len(ops) > 1 && rng.IntN(4) == 0 {
			return ops[:1]
		}
		return ops
	}}
}

// resending later repeats puts that a store's client must not resend.
type resending struct {
	meta.Store
	rng  *rand.Rand
	sent []meta.Put
}

// Apply implements meta.Store.
func (r *resending) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	res, err := r.Store.Apply(ctx, op)
	if n := len(r.sent); n > 0 && r.rng.IntN(4) == 0 {
		_, _ = r.Store.Apply(ctx, r.sent[r.rng.IntN(n)])
	}
	if p, ok := op.(meta.Put); ok && err == nil && meta.NoResend(op) {
		r.sent = append(r.sent, p)
	}
	return res, err
}

func claimIDs(c *record.Cursor) iter.Seq[queue.ClaimID] { return maps.Keys(c.Claims) }

func compareClaims(a, b queue.ClaimID) int { return bytes.Compare(a[:], b[:]) }
