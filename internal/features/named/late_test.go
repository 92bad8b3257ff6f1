package named_test

import (
	"context"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// A replacement whose transaction stalls until after a seal succeeds if and only if its message is delivered.
func TestReplacementOvertakenByASeal(t *testing.T) {
	testsys.EachProfile(t, func(t *testing.T) {
		for _, earlier := range [][]string{nil, {"old"}} {
			run(t, withWindow(0), func(f *fixture) {
				ctx := f.t.Context()
				for _, body := range earlier {
					f.replace(job(body, time.Hour), false)
				}
				seal := func(context.Context) { f.Must(f.Delay.Seal(ctx, topic, false)) }
				plan := fault.NewPlan(fault.Options{Before: seal}, fault.Rule{Op: "put delayed", Nth: 1, Fault: fault.Delay})
				_, err := f.NewProcess(testsys.WithFaults(plan)).Named.Replace(ctx, topic, job("new", time.Hour), "key")
				_, retryErr := f.Named.Replace(ctx, topic, job("new", time.Hour), "key")
				switch {
				case err == nil && retryErr == nil:
					f.wantDelivered("new")
				case queue.Is(err, queue.KindSealed) && queue.Is(retryErr, queue.KindSealed):
					f.wantDelivered(earlier...)
				default:
					f.t.Errorf("got %v, and %v for a retry", err, retryErr)
				}
			})
		}
	})
}

func TestSealFindsAMessageThatMovesBehindItsScan(t *testing.T) {
	runOn(t, system.Lambda(), withWindow(0), func(f *fixture) {
		ctx := f.t.Context()
		f.replace(job("old", time.Hour), false)
		late := fault.NewPlan(fault.Options{},
			fault.Rule{Op: "put delayed", Nth: 1, Fault: fault.Late}, fault.Rule{Op: "put delayed", Nth: 2, Fault: fault.CrashBefore})
		if _, err := f.NewProcess(testsys.WithFaults(late)).Named.Replace(ctx, topic, job("new", time.Minute), ""); err == nil {
			f.t.Fatal("the replacement succeeded")
		}
		store := &tornScan{Store: f.Meta, pk: record.DelayedPK(f.Topic(topic).ID(), 0), at: f.Millis().Add(30 * time.Minute), during: late.Release}
		f.Must(f.NewProcess(testsys.WithMeta(store)).Topics.MarkSealed(ctx, topic, false))
		f.wantDelivered("new")
	})
}

// tornScan calls during when the first query of a delayed index has passed the empty range before at.
type tornScan struct {
	meta.Store
	pk     string
	at     queue.Millis
	during func()
}

func (s *tornScan) Query(ctx context.Context, q meta.Range) (meta.Page, error) {
	if q.PK == s.pk && s.during != nil {
		s.during()
		s.during, q.From = nil, record.DelayedSK(s.at, "")
	}
	return s.Store.Query(ctx, q)
}
