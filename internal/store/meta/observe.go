package meta

import (
	"context"
	"iter"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// Listener is notified of the writes to an observed store, and of its damaged records. Its functions run on the caller's
// goroutine, so they delay the call and must be safe for concurrent use. Any of them may be nil.
type Listener struct {
	// BeforeWrite is called before the write is sent to the store. If it returns an error, the write is not sent and
	// fails with that error, whose kind must say that nothing changed. AfterWrite is then not called.
	BeforeWrite func(ctx context.Context, w Write) error
	// AfterWrite is called when the store has returned, whatever the outcome.
	AfterWrite func(ctx context.Context, w Write)
	// OnDamaged is called each time that a call fails because of a damaged record, or a query returns one.
	OnDamaged func(ctx context.Context, d *Damaged)
}

// Write describes one call of Apply or Transact to a Listener.
type Write struct {
	// Err is the error that the store returned. It is nil before the write.
	Err error

	// An Apply sets op and result, a Transact ops and results. A slice for the single op would escape to the heap.
	op      Op
	result  Result
	ops     []Op
	results []Result
}

// Ops iterates over the write's ops and their results. The results are zero unless the write has succeeded.
func (w *Write) Ops() iter.Seq2[Op, Result] {
	return func(yield func(Op, Result) bool) {
		if w.op != nil {
			yield(w.op, w.result)
			return
		}
		for i, op := range w.ops {
			var res Result
			if i < len(w.results) {
				res = w.results[i]
			}
			if !yield(op, res) {
				return
			}
		}
	}
}

// MayHaveCommitted reports whether the write succeeded or has an unknown outcome.
func (w *Write) MayHaveCommitted() bool {
	return w.Err == nil || queue.Is(w.Err, queue.KindOutcomeUnknown)
}

// Observe returns a store that notifies listeners, in order, of every write made through it. It allocates nothing per
// write.
func Observe(s Store, listeners ...Listener) Store { return &observed{s, listeners} }

type observed struct {
	Store
	listeners []Listener
}

// Get implements Store.
func (o *observed) Get(ctx context.Context, key Key) (Item, error) {
	item, err := o.Store.Get(ctx, key)
	o.reportDamage(ctx, err)
	return item, err
}

// GetAll implements Store.
func (o *observed) GetAll(ctx context.Context, keys []Key) ([]Item, error) {
	items, err := o.Store.GetAll(ctx, keys)
	o.reportDamage(ctx, err)
	return items, err
}

// Query implements Store.
func (o *observed) Query(ctx context.Context, q Range) (Page, error) {
	page, err := o.Store.Query(ctx, q)
	o.reportDamage(ctx, err)
	for i := range page.Items {
		if d, damaged := page.Items[i].Record.(*Damaged); damaged {
			o.reportDamage(ctx, d)
		}
	}
	return page, err
}

// reportDamage notifies the listeners if err, which may be nil, is about a damaged record.
func (o *observed) reportDamage(ctx context.Context, err error) {
	if _, failed := err.(*ConditionFailed); err == nil || failed { //nolint:errorlint // avoids the allocation in Unwrap
		return
	}
	d, damaged := AsDamaged(err)
	for i := 0; damaged && i < len(o.listeners); i++ {
		if notify := o.listeners[i].OnDamaged; notify != nil {
			notify(ctx, d)
		}
	}
}

// Apply implements Store.
func (o *observed) Apply(ctx context.Context, op Op) (Result, error) {
	w := Write{op: op}
	if err := o.before(ctx, w); err != nil {
		return Result{}, err
	}
	w.result, w.Err = o.Store.Apply(ctx, op)
	o.reportDamage(ctx, w.Err)
	o.after(ctx, w)
	return w.result, w.Err
}

// Transact implements Store.
func (o *observed) Transact(ctx context.Context, ops []Op) ([]Result, error) {
	w := Write{ops: ops}
	if err := o.before(ctx, w); err != nil {
		return nil, err
	}
	w.results, w.Err = o.Store.Transact(ctx, ops)
	o.reportDamage(ctx, w.Err)
	o.after(ctx, w)
	return w.results, w.Err
}

func (o *observed) before(ctx context.Context, w Write) error {
	for _, l := range o.listeners {
		if l.BeforeWrite == nil {
			continue
		}
		if err := l.BeforeWrite(ctx, w); err != nil {
			return err
		}
	}
	return nil
}

func (o *observed) after(ctx context.Context, w Write) {
	for _, l := range o.listeners {
		if l.AfterWrite != nil {
			l.AfterWrite(ctx, w)
		}
	}
}
