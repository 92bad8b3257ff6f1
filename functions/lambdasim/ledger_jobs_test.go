package lambdasim

import (
	"math"
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

func TestLedgerMeasuresJobs(t *testing.T) {
	const size = 20
	faketime.Test(t, func(t *testing.T) {
		l := newLedger(Load{Size: size, Queues: 1, Keys: 2, Subscription: client.SubscriptionConfig{MaxInFlightPerKey: new(2)}}, time.Now())
		l.setConcurrency(3)
		send := func(key int) { l.finishSend(l.offer(0, noProducer, []int{key}, 0), nil) }
		startAfter := func(seconds time.Duration, number int) func(bool) {
			time.Sleep(seconds * time.Second)
			return l.startJob(bodyOf(number, size))
		}
		for _, key := range []int{0, 0, 1, 1, 0} {
			send(key)
		}
		finish0, finish1, finish2 := startAfter(1, 0), startAfter(0, 1), startAfter(0, 2)
		finish2(true)
		finish3 := startAfter(2, 3) // has waited for the trigger's concurrency
		finish3(true)
		time.Sleep(time.Second)
		finish0(true)
		startAfter(3, 4) // has waited for its key, which had room a second later than the trigger
		finish1(false)
		time.Sleep(time.Second)
		send(1)
		startAfter(1, 5) // was not waiting when its slot became free
		startAfter(1, 1) // a retry

		got := l.jobs.report()
		if want := (Latencies{2 * time.Second, 3 * time.Second}); !slices.Equal(got.Refill, want) {
			t.Errorf("got the refill times %v, want %v", got.Refill, want)
		}
		if got.Started != 7 || got.Expired != 1 || got.Peak != 3 || got.PeakPerKey != 2 || math.Abs(got.Mean-11.0/9) > 1e-9 {
			t.Errorf("got %+v", got)
		}
	})
}
