package lookup_test

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/features/delay"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/delaytest"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// refusingOffsets fails the writes that add offsets to index records, as if each process stopped right after its transaction.
type refusingOffsets struct{ meta.Store }

func addsOffsets(op meta.Op) bool {
	put, _ := op.(meta.Put)
	rec, ok := put.Record.(*record.JobIndex)
	return ok && rec.Located
}

func (s refusingOffsets) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	if addsOffsets(op) {
		return meta.Result{}, &queue.Error{Kind: queue.KindUnavailable}
	}
	return s.Store.Apply(ctx, op)
}

func (s refusingOffsets) Transact(ctx context.Context, ops []meta.Op) ([]meta.Result, error) {
	if addsOffsets(ops[0]) {
		return nil, &queue.Error{Kind: queue.KindUnavailable}
	}
	return s.Store.Transact(ctx, ops)
}

func eachFault(t *testing.T, scenario func(*fixture, *fault.Plan)) {
	t.Helper()
	testsys.EachProfile(t, func(t *testing.T) {
		fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
			run(t, func(f *fixture) { scenario(f, plan) })
		}, append(fault.DefaultFaults(), fault.Late, fault.Repeat)...)
	})
}

// wantPendingOr checks that a job has an outcome, or is still pending.
func (f *fixture) wantPendingOr(id, want string) {
	f.t.Helper()
	if got := describe(f.get(id)); got != wire.JobPending && got != want {
		f.t.Fatalf("job %s: got %q, want %q or pending", id, got, want)
	}
}

func TestAckUnderFaults(t *testing.T) {
	eachFault(t, func(f *fixture, plan *fault.Plan) {
		f.split(f.results, 2)
		ids := f.send(numbered(4, keyed)...)
		jobs := f.claim(4)
		_, _ = f.faulty(plan).Results.Ack(f.t.Context(), f.jobs, worker, jobs)
		for i, id := range ids {
			f.wantPendingOr(id, fmt.Sprint(i))
		}
		f.ack(jobs...)
		plan.Release()
		f.wantResults(ids)
	})
}

func TestDeadLetterUnderFaults(t *testing.T) {
	eachFault(t, func(f *fixture, plan *fault.Plan) {
		id := f.send(numbered(1, nil)...)[0]
		receipts := []queue.Receipt{f.claim(1)[0].Receipt}
		_, _ = f.faulty(plan).Consume.Release(f.t.Context(), f.jobs, worker, receipts, consume.ReleaseOptions{})
		f.wantPendingOr(id, wire.JobDeadLettered)
		f.wait(time.Hour)
		f.claim(1)
		plan.Release()
		f.want(id, wire.JobDeadLettered)
	})
}

func TestPromotionUnderFaults(t *testing.T) {
	eachFault(t, func(f *fixture, plan *fault.Plan) {
		ids := f.send(numbered(3, delayed)...)
		f.Must(f.Delay.Edit(f.t.Context(), f.jobs, f.delayedID(ids[1]), delay.Edit{Delay: new(time.Minute)}))
		f.wait(time.Hour)
		_, _, _ = delaytest.PromoteAll(f.t.Context(), f.faulty(plan).Delay)
		for _, id := range ids {
			f.want(id, wire.JobPending)
		}
		f.promote()
		plan.Release()
		f.work(3)
		f.wantResults(ids)
	})
}

func TestLookupUnderFaults(t *testing.T) {
	eachFault(t, func(f *fixture, plan *fault.Plan) {
		ids := f.send(numbered(3, delayed)...)
		f.Must(f.Delay.Cancel(f.t.Context(), f.jobs, f.delayedID(ids[2]), ""))
		f.withoutOffsets(func() {
			f.promote()
			jobs := f.claim(2)
			f.ack(jobs[0])
			f.Ack(f.jobs, worker, jobs[1].Receipt)
		})
		p := f.faulty(plan)
		for _, id := range ids {
			out, err := p.Lookup.Get(f.t.Context(), f.request(id))
			if err != nil && !queue.Retryable(err) && !plan.Crashed() {
				f.t.Errorf("job %s: the error %v is not retryable", id, err)
			}
			if err == nil {
				f.want(id, describe(out))
			}
		}
	})
}

// partlyVisible shows a transaction as DynamoDB may while it is in progress: reads miss its new records of one kind. A write waits
// for the transaction, and so do all later reads.
type partlyVisible struct {
	meta.Store
	hidden meta.Kind
	// old replaces the record under its key.
	old meta.Item
}

func (s *partlyVisible) Get(ctx context.Context, key meta.Key) (meta.Item, error) {
	if s.old.Record != nil && key == s.old.Record.Key() {
		return s.old, nil
	}
	if record.KindAt(key) == s.hidden {
		return meta.Item{}, meta.NotFound(key)
	}
	return s.Store.Get(ctx, key)
}

func (s *partlyVisible) GetAll(ctx context.Context, keys []meta.Key) ([]meta.Item, error) {
	items, err := s.Store.GetAll(ctx, keys)
	items = slices.Clone(items)
	for i := range items {
		if record.KindAt(keys[i]) == s.hidden {
			items[i] = meta.Item{}
		}
	}
	return items, err
}

func (s *partlyVisible) Transact(ctx context.Context, ops []meta.Op) ([]meta.Result, error) {
	s.hidden, s.old = meta.KindSigningKey, meta.Item{} // which no lookup reads
	return s.Store.Transact(ctx, ops)
}

func TestPartlyVisibleTransactionIsNotMistakenForTheEnd(t *testing.T) {
	runOnEachProfile(t, func(f *fixture) {
		hiding := func(store *partlyVisible, id, want string) {
			f.t.Helper()
			store.Store = f.Meta
			f.Restart(testsys.WithMeta(store))
			f.want(id, want)
			f.Restart()
		}
		ids := f.send(numbered(3, delayed)...)
		f.Must(f.Delay.Edit(f.t.Context(), f.jobs, f.delayedID(ids[2]), delay.Edit{Delay: new(5 * time.Hour)}))
		hiding(&partlyVisible{hidden: meta.KindRedirect}, ids[2], wire.JobPending)
		f.promote()
		hiding(&partlyVisible{hidden: meta.KindJobIndex}, ids[0], wire.JobPending)

		head, err := f.Records.Get(f.t.Context(), record.HeadKey(f.Topic(f.results).Open[0].ID))
		f.Must(err)
		jobs := f.claim(2)
		f.withoutOffsets(func() { f.ack(jobs[0]) })
		f.fail(jobs[1])
		hiding(&partlyVisible{hidden: meta.KindJobIndex}, jobs[0].JobID().String(), "0")
		hiding(&partlyVisible{hidden: meta.KindJobIndex}, jobs[1].JobID().String(), wire.JobDeadLettered)
		hiding(&partlyVisible{hidden: meta.KindSigningKey, old: head}, ids[0], wire.JobPending)
	})
}

func TestRemovedResultWithoutOffsetsIsFinished(t *testing.T) {
	run(t, func(f *fixture) {
		ids := f.send(numbered(100, nil)...)
		f.withoutOffsets(func() { f.work(1) })
		f.Must(f.Delay.Purge(f.t.Context(), f.results))
		f.wait(queue.CommitTimeout + queue.ClockSlack + time.Second)
		f.wantFinished(ids[0], "had a result")
		f.wantFinished(ids[99], "had a result")
	})
}
