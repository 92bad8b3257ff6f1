package cost

import (
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/simcluster"
)

// RunProcesses is like RunWithRealPacing, with the requests spread evenly over w.Processes servers. It measures a period
// after the leader has had time to assign the segments. The cost includes the heartbeats.
func RunProcesses(t *testing.T, w Workload, ownership bool, period time.Duration) (out RealRun) {
	faketime.Test(t, func(t *testing.T) {
		v := newSimulation(w)
		v.now = time.Now()
		f := v.produce
		cluster := simcluster.Start(t, simcluster.Options{
			Servers: w.processes(), NoOwnership: !ownership, CommitInterval: w.CommitInterval,
			Deps: func(int) system.Deps {
				return v.deps(f.meter.Meta(slowTable{f.table}), f.meter.Blob(slowBucket{f.bucket}))
			},
		})
		defer cluster.Stop()
		if err := v.prepare(t.Context()); err != nil {
			t.Fatal(err)
		}

		var clients sync.WaitGroup
		var stopped atomic.Bool
		var acked atomic.Int64
		for i := range 20 + int(w.Rate/2) { // a consumer is busy for up to three intervals with each message
			clients.Go(func() {
				for !stopped.Load() && !t.Failed() {
					n, err := claimAndAck(t.Context(), cluster.Servers[i%w.processes()].System)
					if err != nil {
						t.Error(err)
					}
					acked.Add(n)
				}
			})
		}
		sent := 0
		sendFor := func(d time.Duration) {
			nextArrival := w.arrivals()
			for end := time.Now().Add(d); time.Now().Before(end); sent++ {
				server := cluster.Servers[sent%w.processes()]
				request := produce.Request{Topic: topicName, Messages: []produce.Message{{Body: v.bodyOf(sent)}}}
				clients.Go(func() {
					result, err := server.Produce.Produce(t.Context(), request)
					if err != nil || firstError(result.Runs) != nil {
						t.Errorf("produce: %+v, %v", result, err)
					}
				})
				time.Sleep(nextArrival())
			}
		}
		sendFor(10 * time.Second)
		before, sentBefore := f.used(), sent
		sendFor(period)
		out.Usage = f.used()
		dollars := out.Usage.stores(w.Stack).Total - before.stores(w.Stack).Total
		out.PerMillion = dollars / float64(sent-sentBefore) * million
		out.Usage.Meter = out.Usage.Meter.Sub(before.Meter)

		time.Sleep(3 * time.Second)
		if acked.Load() != int64(sent) {
			t.Errorf("the consumers have acknowledged %d of %d messages", acked.Load(), sent)
		}
		stopped.Store(true)
		clients.Wait()
	})
	return out
}
