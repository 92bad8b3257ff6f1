package readers_test

import (
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/features/readers"
	"github.com/spillway-mq/spillway/internal/store/lease"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

func onLambda(d *system.Deps) { d.Profile = system.Lambda() }

func TestJoinWaitsForTheLeaseOfADeadProcess(t *testing.T) {
	withTopic(t, topics.Config{}, func(f *fixture) {
		f.Restart(onLambda)
		ctx, began := f.T.Context(), time.Now()
		f.Must(lease.Advisory{Meta: f.Meta, IDs: f.IDs, Clock: f.Now, Topic: f.Topic("t").ID(), Name: "readers", TTL: time.Second}.Acquire(ctx))
		_, err := f.Readers.Join(ctx, readers.JoinRequest{Topic: "t", Group: "g", Member: "hasty", Lease: 2 * time.Second})
		if took := time.Since(began); !queue.Is(err, queue.KindThrottled) || took != 500*time.Millisecond {
			f.T.Errorf("got %v after %v, want to be throttled after a quarter of the member's lease", err, took)
		}
		a := f.join("a")
		joined := time.Now()
		f.join("b")
		f.Must(f.Readers.Leave(ctx, a.at(0)))
		f.join("c")
		if joined.Sub(began) < time.Second || time.Since(joined) != 0 {
			f.T.Errorf("the first join took %v and the other requests %v, want only the first to wait", joined.Sub(began), time.Since(joined))
		}
	})
}

func TestLeaveWithoutTheLeaseStoresItsCheckpoints(t *testing.T) {
	withTopic(t, topics.Config{}, func(f *fixture) {
		f.produce(3)
		a := f.join("a")
		plan := fault.NewPlan(fault.Options{}, fault.Rule{Op: "put attempt", Fault: fault.Throttle})
		if err := f.NewProcess(onLambda, testsys.WithFaults(plan)).Readers.Leave(f.T.Context(), a.at(2)); !queue.Is(err, queue.KindThrottled) {
			f.T.Errorf("got %v, want to be throttled", err)
		}
		if got := f.join("a").Segments[0].Offset; got != 2 {
			f.T.Errorf("the checkpoint is %d, want 2", got)
		}
	})
}
