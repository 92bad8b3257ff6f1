package meta_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/seed"
)

// outcome classifies the error of a write as the contract does.
func outcome(err error) string {
	if _, failed := meta.AsConditionFailed(err); failed {
		return "condition failed"
	}
	if err == nil {
		return "ok"
	}
	return queue.KindOf(err).String()
}

func callNames(plan *fault.Plan) (names []string) {
	for _, c := range plan.Calls() {
		names = append(names, c.Op)
	}
	return names
}

func counter(value uint64) *record.Lease { return &record.Lease{Name: "counter", Value: value} }

var counterKey = record.LeaseKey("counter")

// setCounter writes the counter as another process would.
func setCounter(t *testing.T, s meta.Store, value uint64) {
	t.Helper()
	if _, err := s.Apply(t.Context(), meta.Put{Record: counter(value), Version: meta.Version(1000 + value)}); err != nil {
		t.Fatal(err)
	}
}

func increment(old *record.Lease) (*record.Lease, error) { return counter(old.Value + 1), nil }

const putLease = "put lease"

func TestConditionFailedIsHiddenByAnUnknownOutcome(t *testing.T) {
	failed := &meta.ConditionFailed{Reason: meta.ReasonExists}
	unknown := &queue.Error{Kind: queue.KindOutcomeUnknown, Err: failed}
	for _, tc := range []struct {
		name string
		err  error
		want bool
	}{
		{"nil", nil, false},
		{"bare", failed, true},
		{"wrapped", &queue.Error{Kind: queue.KindConflict, Err: failed}, true},
		{"cause of an unknown outcome", unknown, false},
		{"cause of a wrapped unknown outcome", fmt.Errorf("commit: %w", unknown), false},
	} {
		if got := meta.IsConditionFailed(tc.err, meta.ReasonExists); got != tc.want {
			t.Errorf("%s: IsConditionFailed = %v, want %v", tc.name, got, tc.want)
		}
	}
}

func TestCommit(t *testing.T) {
	swap := meta.Put{Record: counter(2), If: meta.At(1001), Version: 7}
	other := meta.Put{Record: &record.Lease{Name: "other"}, If: meta.Absent(), Version: 8}
	garbage := meta.Put{Record: &record.Garbage{ID: "g"}, If: meta.Absent(), Version: 9}
	const transact = "transact (put lease, put lease)"
	first := func(f fault.Fault) fault.Rule { return fault.Rule{Nth: 1, Fault: f} }
	for _, tc := range []struct {
		name  string
		ops   []meta.Op
		rules []fault.Rule
		// interleave runs before a call that gets fault.Delay.
		interleave func(*testing.T, meta.Store, *fault.Plan)
		want       string
		calls      []string
	}{
		{name: "one op", ops: []meta.Op{swap}, want: "ok", calls: []string{putLease}},
		{name: "transaction", ops: []meta.Op{swap, other}, want: "ok", calls: []string{transact}},
		{
			name: "condition failed", ops: []meta.Op{meta.Put{Record: counter(2), If: meta.Absent(), Version: 7}},
			want: "condition failed", calls: []string{putLease},
		},
		{name: "unavailable", ops: []meta.Op{swap}, rules: []fault.Rule{first(fault.FailBefore)}, want: "unavailable", calls: []string{putLease}},
		{
			name: "lost response", ops: []meta.Op{swap, other}, rules: []fault.Rule{first(fault.FailAfter)},
			want: "ok", calls: []string{transact, "get"},
		},
		{
			name: "lost request", ops: []meta.Op{swap}, rules: []fault.Rule{first(fault.Late)},
			want: "ok", calls: []string{putLease, "get", putLease},
		},
		{
			name: "first copy arrives just before the resend", ops: []meta.Op{swap},
			rules:      []fault.Rule{first(fault.Late), {Nth: 3, Fault: fault.Delay}},
			interleave: func(_ *testing.T, _ meta.Store, plan *fault.Plan) { plan.Release() },
			want:       "ok", calls: []string{putLease, "get", putLease},
		},
		{
			name: "replaced before the read", ops: []meta.Op{swap},
			rules:      []fault.Rule{first(fault.FailAfter), {Nth: 2, Fault: fault.Delay}},
			interleave: func(t *testing.T, s meta.Store, _ *fault.Plan) { setCounter(t, s, 5) },
			want:       "outcome unknown", calls: []string{putLease, "get"},
		},
		{
			name: "replaced before the resend", ops: []meta.Op{swap},
			rules:      []fault.Rule{first(fault.Late), {Nth: 3, Fault: fault.Delay}},
			interleave: func(t *testing.T, s meta.Store, _ *fault.Plan) { setCounter(t, s, 5) },
			want:       "outcome unknown", calls: []string{putLease, "get", putLease},
		},
		{
			name: "read fails", ops: []meta.Op{swap}, rules: []fault.Rule{first(fault.FailAfter), {Nth: 2, Fault: fault.FailBefore}},
			want: "outcome unknown", calls: []string{putLease, "get"},
		},
		{
			name: "resend is throttled", ops: []meta.Op{swap}, rules: []fault.Rule{first(fault.Late), {Nth: 3, Fault: fault.Throttle}},
			want: "outcome unknown", calls: []string{putLease, "get", putLease},
		},
		{
			name: "every request is lost", ops: []meta.Op{swap}, rules: []fault.Rule{{Op: putLease, Fault: fault.Late}},
			want: "outcome unknown", calls: slices.Repeat([]string{putLease, "get"}, 16),
		},
		{
			name: "unconditional put is not resent", ops: []meta.Op{meta.Put{Record: counter(2), Version: 7}},
			rules: []fault.Rule{first(fault.Late)}, want: "outcome unknown", calls: []string{putLease, "get"},
		},
		{
			name: "NoResend put is not resent", ops: []meta.Op{garbage}, rules: []fault.Rule{first(fault.Late)},
			want: "outcome unknown", calls: []string{garbage.Name(), "get"},
		},
		{
			name: "delete leaves no version to read", ops: []meta.Op{meta.Delete{Key: counterKey, Kind: meta.KindLease}},
			rules: []fault.Rule{first(fault.FailAfter)}, want: "outcome unknown", calls: []string{"delete lease"},
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			store := memmeta.New(t)
			setCounter(t, store, 1)
			var plan *fault.Plan
			plan = fault.NewPlan(fault.Options{Before: func(context.Context) { tc.interleave(t, store, plan) }}, tc.rules...)
			err := meta.Commit(t.Context(), fault.Meta(store, plan), tc.ops...)
			if got := outcome(err); got != tc.want {
				t.Errorf("Commit = %v, want %s", err, tc.want)
			}
			if got := callNames(plan); !slices.Equal(got, tc.calls) {
				t.Errorf("store calls = %q, want %q", got, tc.calls)
			}
			if item, _ := store.Get(t.Context(), counterKey); (item.Version == swap.Version) != (err == nil) && tc.want != "outcome unknown" {
				t.Errorf("stored version = %d after Commit returned %v", item.Version, err)
			}
		})
	}
}

func TestResolve(t *testing.T) {
	for f, want := range map[fault.Fault]struct {
		outcome string
		calls   int
	}{
		fault.None: {"ok", 1}, fault.FailBefore: {"unavailable", 1}, fault.FailAfter: {"ok", 2}, fault.Late: {"outcome unknown", 2},
	} {
		plan := fault.NewPlan(fault.Options{}, fault.Rule{Nth: 1, Fault: f})
		store := fault.Meta(memmeta.New(t), plan)
		put := meta.Put{Record: counter(1), If: meta.Absent(), Version: 7}
		_, err := store.Apply(t.Context(), put)
		if err = meta.Resolve(t.Context(), store, put, err); outcome(err) != want.outcome || len(plan.Calls()) != want.calls {
			t.Errorf("%s: Resolve = %v after %d store calls, want %+v", f, err, len(plan.Calls()), want)
		}
	}
}

func TestResolveCreateAcceptsAnyVersion(t *testing.T) {
	for _, tc := range []struct {
		name   string
		kind   queue.Kind
		exists bool
		read   fault.Fault
		want   string
		reads  int
	}{
		{"record exists", queue.KindOutcomeUnknown, true, fault.None, "ok", 1},
		{"record is absent", queue.KindOutcomeUnknown, false, fault.None, "outcome unknown", 1},
		{"read fails", queue.KindOutcomeUnknown, true, fault.FailBefore, "outcome unknown", 1},
		{"outcome is known", queue.KindUnavailable, true, fault.None, "unavailable", 0},
	} {
		store, plan := memmeta.New(t), fault.NewPlan(fault.Options{}, fault.Rule{Nth: 1, Fault: tc.read})
		if tc.exists {
			setCounter(t, store, 5)
		}
		err := meta.ResolveCreate(t.Context(), fault.Meta(store, plan), counterKey, &queue.Error{Kind: tc.kind})
		if reads := len(plan.Calls()); outcome(err) != tc.want || reads != tc.reads {
			t.Errorf("%s: ResolveCreate = %v after %d reads, want %s after %d", tc.name, err, reads, tc.want, tc.reads)
		}
	}
}

func TestResendStopsAtAKnownOutcomeOrTheLimit(t *testing.T) {
	unknown, unavailable := &queue.Error{Kind: queue.KindOutcomeUnknown}, &queue.Error{Kind: queue.KindUnavailable}
	for _, results := range [][]error{{nil}, {unavailable}, {unknown, nil}, {unknown, unavailable}, {unknown, unknown, unknown}} {
		calls := 0
		resent, err := meta.Resend(3, func() error {
			calls++
			return results[calls-1]
		})
		if calls != len(results) || resent != (len(results) > 1) || !errors.Is(err, results[len(results)-1]) {
			t.Errorf("Resend = %v, %v after %d calls, want the last of %v", resent, err, calls, results)
		}
	}
}

func TestUpdateWritesOnceUnderEveryFault(t *testing.T) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		store := memmeta.New(t)
		setCounter(t, store, 1)
		got, err := meta.Update(t.Context(), fault.Meta(store, plan), seed.IDs(t), counterKey, increment)
		plan.Release()
		want := uint64(2)
		if err != nil {
			want = 1
		} else if got.Value != want {
			t.Errorf("Update returned value %d, want %d", got.Value, want)
		}
		if stored, _, _ := meta.Fetch[*record.Lease](t.Context(), store, counterKey); stored.Value != want {
			t.Errorf("stored value = %d after Update returned %v, want %d", stored.Value, err, want)
		}
		if calls := callNames(plan); len(plan.Fired()) == 0 && !slices.Equal(calls, []string{"get", putLease}) {
			t.Errorf("store calls = %q, want one read and one write", calls)
		}
	}, fault.FailBefore, fault.FailAfter, fault.Late, fault.Repeat, fault.Throttle)
}

func TestUpdateRetries(t *testing.T) {
	conflict := func(t *testing.T, s meta.Store, plan *fault.Plan) { setCounter(t, s, uint64(10*len(plan.Calls()))) }
	for _, tc := range []struct {
		name       string
		rules      []fault.Rule
		interleave func(*testing.T, meta.Store, *fault.Plan)
		want       string
		value      uint64
	}{
		{"one conflict", []fault.Rule{{Op: putLease, Nth: 1, Fault: fault.Delay}}, conflict, "ok", 21},
		{"endless conflicts", []fault.Rule{{Op: putLease, Fault: fault.Delay}}, conflict, "conflict", 320},
		{"every request is lost", []fault.Rule{{Op: putLease, Fault: fault.Late}}, nil, "outcome unknown", 1},
		{
			"read fails after a lost response",
			[]fault.Rule{{Nth: 2, Fault: fault.FailAfter}, {Nth: 3, Fault: fault.FailBefore}},
			nil, "outcome unknown", 2,
		},
		{
			"first attempt overtakes the second",
			[]fault.Rule{{Op: putLease, Nth: 1, Fault: fault.Late}, {Op: putLease, Nth: 2, Fault: fault.Delay}},
			func(_ *testing.T, _ meta.Store, plan *fault.Plan) { plan.Release() }, "ok", 2,
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				store := memmeta.New(t)
				setCounter(t, store, 1)
				var plan *fault.Plan
				plan = fault.NewPlan(fault.Options{Before: func(context.Context) { tc.interleave(t, store, plan) }}, tc.rules...)
				_, err := meta.Update(t.Context(), fault.Meta(store, plan), seed.IDs(t), counterKey, increment)
				stored, _, _ := meta.Fetch[*record.Lease](t.Context(), store, counterKey)
				if outcome(err) != tc.want || stored.Value != tc.value {
					t.Errorf("Update = %v with stored value %d, want %s with %d", err, stored.Value, tc.want, tc.value)
				}
			})
		})
	}
}

func TestUpdateWithoutAWrite(t *testing.T) {
	store, plan, ids := memmeta.New(t), fault.NewPlan(fault.Options{}), seed.IDs(t)
	counted := fault.Meta(store, plan)
	if _, err := meta.Update(t.Context(), counted, ids, counterKey, increment); !queue.Is(err, queue.KindNotFound) {
		t.Errorf("Update of an absent record = %v, want NotFound", err)
	}
	setCounter(t, store, 1)
	for _, want := range []error{nil, errors.New("rejected")} {
		_, err := meta.Update(t.Context(), counted, ids, counterKey, func(old *record.Lease) (*record.Lease, error) { return old, want })
		if !errors.Is(err, want) {
			t.Errorf("Update = %v, want %v", err, want)
		}
	}
	if got := callNames(plan); !slices.Equal(got, []string{"get", "get", "get"}) {
		t.Errorf("store calls = %q, want three reads", got)
	}
}

func TestUpdateWithCreatesAndDeletes(t *testing.T) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		store, ids := memmeta.New(t), seed.IDs(t)
		index := &record.Lease{Name: "index"}
		for _, step := range []struct {
			next    *record.Lease
			with    meta.Op
			records int
		}{
			{counter(1), meta.Put{Record: index, Version: 7}, 2},
			{nil, meta.Delete{Key: index.Key(), Kind: meta.KindLease}, 0},
		} {
			got, err := meta.UpdateWith(t.Context(), fault.Meta(store, plan), ids, counterKey,
				func(*record.Lease) (*record.Lease, []meta.Op, error) { return step.next, []meta.Op{step.with}, nil })
			if queue.Is(err, queue.KindUnavailable) {
				return // the read got the fault
			}
			if err != nil || got != step.next || store.Len() != step.records {
				t.Fatalf("UpdateWith = %v, %v with %d records stored, want %v with %d", got, err, store.Len(), step.next, step.records)
			}
		}
	}, fault.FailAfter, fault.Late)
}

func TestRetryStopsWhenTheContextEnds(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		attempts := 0
		err := meta.Retry(ctx, seed.IDs(t), "topic", 100, func() error {
			attempts++
			return fmt.Errorf("read topic: %w", meta.ErrStale)
		})
		// The waits are 5, 10, 20, 40, 80, 160 and then 250 ms, and jitter shortens each by up to half. So 8 to 12 of them
		// fit into a second, each followed by an attempt.
		if !queue.Is(err, queue.KindCanceled) || attempts < 9 || attempts > 13 {
			t.Errorf("Retry = %v after %d attempts, want Canceled after 9 to 13", err, attempts)
		}
	})
}

func TestCommitOfTheSameOpsAgainSucceeds(t *testing.T) {
	plan := fault.NewPlan(fault.Options{}, fault.Rule{Nth: 1, Fault: fault.FailAfter}, fault.Rule{Op: "get", Fault: fault.FailBefore})
	store := fault.Meta(memmeta.New(t), plan)
	put := meta.Put{Record: counter(1), If: meta.Absent(), Version: 7}
	for _, want := range []string{queue.KindOutcomeUnknown.String(), "ok"} {
		if got := outcome(meta.Commit(t.Context(), store, put)); got != want {
			t.Fatalf("got %s, want %s", got, want)
		}
	}
}
