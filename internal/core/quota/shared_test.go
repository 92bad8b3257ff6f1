package quota_test

import (
	"context"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/tests/support/delaytest"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

func onLambda(d *system.Deps) { d.Profile = system.Lambda() }

// withWaiting runs a test on a topic whose delayed index has n entries of one byte.
func withWaiting(t *testing.T, n int, test func(context.Context, fixture)) {
	simulate(t, topics.Config{MaxBacklogBytes: 10_000, Delays: record.DelaysAllowed}, func(ctx context.Context, f fixture) {
		f.Restart(onLambda)
		messages := make([]produce.Message, n)
		for i := range messages {
			messages[i] = delayed(1, 10*time.Minute+time.Duration(i)*time.Millisecond)
		}
		f.Send("t", messages...)
		test(ctx, f)
	})
}

// wantInNewInstance checks the backlog that a new Lambda instance finds, and its store calls.
func (f fixture) wantInNewInstance(what string, bytes uint64, ops string) {
	f.T.Helper()
	p, m := f.NewProcess(onLambda), f.Topic("t")
	f.WantOps(what, ops, func() {
		if usage, err := p.Quota.Usage(f.T.Context(), m); err != nil || usage.Bytes != bytes {
			f.T.Errorf("%s: got %d bytes and %v, want %d", what, usage.Bytes, err, bytes)
		}
	})
}

func TestInstancesShareAnExpensiveMeasurement(t *testing.T) {
	withWaiting(t, 9000, func(_ context.Context, f fixture) {
		f.wantInNewInstance("the first", 8000, "get 1, get all head 1, put attempt 2, query delayed 8")
		f.wantInNewInstance("within a second", 8000, "get attempt 1")
		time.Sleep(time.Second)
		f.wantInNewInstance("the rest of the pass", 9000, "get all head 1, get attempt 2, put attempt 3, query delayed 1")
		time.Sleep(time.Second)
		f.wantInNewInstance("between passes", 9000, "get all head 1, get attempt 2, put attempt 2")
		f.Send("t", sized(1000))
		f.wantRefused(sized(1))
	})
}

func TestCheapMeasurementIsNotShared(t *testing.T) {
	withWaiting(t, 10, func(_ context.Context, f fixture) {
		f.wantInNewInstance("a small index", 10, "get 1, get all head 1, query delayed 1")
	})
	withWaiting(t, 100, func(ctx context.Context, f fixture) {
		f.backlog(f.Process)
		time.Sleep(11 * time.Minute)
		f.Must(delaytest.PromoteAll(ctx, f.Delay))
		f.wantInNewInstance("the withdrawal", 100, "get all head 1, get attempt 2, put attempt 2, query 1, query page 1")
		f.wantInNewInstance("afterwards", 100, "get all head 1, get attempt 1, query 1, query page 1")
	})
}

func TestOnlyOneInstanceRenewsAMeasurement(t *testing.T) {
	withWaiting(t, 100, func(_ context.Context, f fixture) {
		f.backlog(f.Process)
		checked := false
		meanwhile := func(context.Context) {
			f.wantInNewInstance("while another one measures", 100, "get attempt 1")
			checked = true
		}
		plan := fault.NewPlan(fault.Options{Before: meanwhile}, fault.Rule{Op: "query*", Key: "d/", Nth: 1, Fault: fault.Delay})
		if got := f.backlog(f.NewProcess(onLambda, testsys.WithFaults(plan))); got != 100 || !checked {
			f.T.Errorf("got %d bytes; read the index: %t", got, checked)
		}
	})
}

func TestSharedMeasurementRecoversFromFaults(t *testing.T) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		withWaiting(t, 100, func(ctx context.Context, f fixture) {
			f.backlog(f.Process)
			time.Sleep(time.Second)
			if usage, err := f.NewProcess(onLambda, testsys.WithFaults(plan)).Quota.Usage(ctx, f.Topic("t")); err == nil && usage.Bytes != 100 {
				f.T.Errorf("got %d bytes, want 100", usage.Bytes)
			}
			f.Must(f.Delay.Purge(ctx, "t"))
			f.backlog(f.Process)
			plan.Release()
			f.wantBacklog(0)
		})
	}, append(fault.DefaultFaults(), fault.Late)...)
}

func TestDamagedSharedMeasurementIsIgnored(t *testing.T) {
	withWaiting(t, 100, func(_ context.Context, f fixture) {
		f.backlog(f.Process)
		f.Records.Damage(record.AttemptKey(f.Topic("t").ID(), "backlog"))
		f.wantBacklog(100)
	})
}
