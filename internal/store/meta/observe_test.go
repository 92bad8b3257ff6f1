package meta_test

import (
	"context"
	"fmt"
	"slices"
	"testing"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

func TestObserveNotifiesListenersInOrder(t *testing.T) {
	store := memmeta.New(t)
	var got []string
	plan := fault.NewPlan(fault.Options{}, fault.Rule{Nth: 4, Fault: fault.FailAfter})
	observed := meta.Observe(fault.Meta(store, plan),
		meta.Listener{BeforeWrite: func(context.Context, meta.Write) error {
			got = append(got, fmt.Sprint("before: ", store.Len()))
			return nil
		}},
		meta.Listener{AfterWrite: func(_ context.Context, w meta.Write) {
			for op, res := range w.Ops() {
				got = append(got, fmt.Sprint(op.Target(), ": ", res.Item.Version, " ", w.MayHaveCommitted()))
			}
		}},
	)
	create := func(name string) meta.Op {
		return meta.Put{Record: &record.Lease{Name: name}, If: meta.Absent(), Version: 7}
	}
	_, _ = observed.Apply(t.Context(), create("a"))
	_, _ = observed.Transact(t.Context(), []meta.Op{create("b"), create("c")})
	_, failed := observed.Transact(t.Context(), []meta.Op{create("a"), create("d")})
	_, unknown := observed.Apply(t.Context(), create("e"))
	want := []string{
		"before: 0", "l/a lease: 7 true",
		"before: 1", "l/b lease: 7 true", "l/c lease: 7 true",
		"before: 3", "l/a lease: 0 false", "l/d lease: 0 false",
		"before: 3", "l/e lease: 0 true",
	}
	if !slices.Equal(got, want) {
		t.Errorf("notifications = %q, want %q", got, want)
	}
	if outcome(failed) != "condition failed" || outcome(unknown) != "outcome unknown" {
		t.Errorf("errors = %v and %v, want a failed condition and an unknown outcome", failed, unknown)
	}
}

// discard is a store whose writes do nothing.
type discard struct{ meta.Store }

func (discard) Apply(context.Context, meta.Op) (meta.Result, error) { return meta.Result{}, nil }

func (discard) Transact(context.Context, []meta.Op) ([]meta.Result, error) { return nil, nil }

func TestObserveDoesNotAllocate(t *testing.T) {
	seen := 0
	count := func(_ context.Context, w meta.Write) {
		for range w.Ops() {
			seen++
		}
	}
	before := func(ctx context.Context, w meta.Write) error { count(ctx, w); return nil }
	observed := meta.Observe(discard{}, meta.Listener{BeforeWrite: before, AfterWrite: count})
	ops := []meta.Op{record.Seal{}, record.Touch{}}
	allocs := testing.AllocsPerRun(10, func() {
		_, _ = observed.Apply(t.Context(), ops[0])
		_, _ = observed.Transact(t.Context(), ops)
	})
	if want := 11 * 6; allocs != 0 || seen != want {
		t.Errorf("got %v allocations and %d ops, want 0 and %d", allocs, seen, want)
	}
}
