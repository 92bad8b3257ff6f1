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
		l := newLedger(Load{
			Size: size, Queues: 1, Keys: 2, Subscription: client.SubscriptionConfig{MaxInFlightPerKey: new(2)},
			Trigger: &client.TriggerConfig{Mode: client.TriggerAsync},
		}, time.Now())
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

func TestLedgerCountsTheRunningJobsOfAKey(t *testing.T) {
	const size = 20
	type call struct {
		queue   int
		numbers []int
		returns bool
	}
	for name, row := range map[string]struct {
		ordered bool
		calls   []call
		want    int
	}{
		"overlapping calls":         {calls: []call{{numbers: []int{0}}, {numbers: []int{1}}}, want: 2},
		"successive calls":          {calls: []call{{numbers: []int{0}, returns: true}, {numbers: []int{1}}}, want: 1},
		"other key":                 {calls: []call{{numbers: []int{0}}, {numbers: []int{3}}}, want: 1},
		"other subscription":        {calls: []call{{numbers: []int{0}}, {queue: 1, numbers: []int{1}}}, want: 1},
		"one response":              {calls: []call{{numbers: []int{0, 1, 2}}}, want: 3},
		"one ordered response":      {ordered: true, calls: []call{{numbers: []int{0, 1, 2}}}, want: 1},
		"overlapping ordered calls": {ordered: true, calls: []call{{numbers: []int{0, 1}}, {numbers: []int{2}}}, want: 2},
	} {
		l := newLedger(Load{Size: size, Queues: 2, Keys: 2, Ordered: row.ordered}, time.Now())
		l.offer(0, noProducer, []int{0, 0, 0, 1}, 0)
		for _, c := range row.calls {
			var bodies [][]byte
			for _, number := range c.numbers {
				bodies = append(bodies, bodyOf(number, size))
			}
			if release := l.occupyKeys(c.queue, bodies...); c.returns {
				release()
			}
		}
		if got := l.jobs.report().PeakPerKey; got != row.want {
			t.Errorf("%s: got %d, want %d", name, got, row.want)
		}
	}
}
