package cost_test

import (
	"context"
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/functions/lambdasim"
	"github.com/spillway-mq/spillway/internal/aws/preset"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/seed"
)

// These tests run a default Go Consumer against the functions of a standard stack, on the model of Lambda.

// workerRun is the result of simulateWorker.
type workerRun struct {
	// latencies has the time from each message's commit until its handler started.
	latencies []time.Duration
	// monthly is what the worker's requests cost.
	monthly float64
}

// simulateWorker sends a message after each gap, which begins when the previous message arrives. It meters the worker from
// the end of warmUp until idle has passed after the last message.
func simulateWorker(t *testing.T, config lambdasim.Config, warmUp time.Duration, gaps []time.Duration, idle time.Duration) (run workerRun) {
	t.Helper()
	config.Seed = seed.Value(t)
	faketime.Test(t, func(t *testing.T) {
		must := func(_ any, err error) {
			if err != nil {
				t.Fatal(err)
			}
		}
		a := lambdasim.New(t, config)
		admin := a.Admin().Native()
		must(admin.CreateTopic(t.Context(), "orders", client.TopicConfig{}))
		must(admin.CreateSubscription(t.Context(), "orders", "billing", client.SubscriptionConfig{}))
		worker, err := client.NewConsumer(a.Remote().Native(), "orders", "billing", client.ConsumerOptions{})
		must(nil, err)
		handled := make(chan struct{}, len(gaps))
		a.Go(func() {
			_ = worker.Run(t.Context(), func(context.Context, *client.Received) error { handled <- struct{}{}; return nil }) // ends with the test
		})
		time.Sleep(warmUp)
		a.ResetUsage()
		began := time.Now()
		for _, gap := range gaps {
			time.Sleep(gap)
			must(admin.Produce(t.Context(), "orders", []client.Message{{Body: []byte("a")}}, client.Guard{}))
			sent := time.Now()
			<-handled
			run.latencies = append(run.latencies, time.Since(sent))
		}
		time.Sleep(idle)
		for item, dollars := range a.Usage().Bill {
			if !strings.HasPrefix(item, lambdasim.Leader) && !strings.HasPrefix(item, lambdasim.Compactor) {
				run.monthly += dollars * secondsPerMonth / time.Since(began).Seconds()
			}
		}
	})
	return run
}

// evenGaps returns n gaps from first to last.
func evenGaps(n int, first, last time.Duration) (gaps []time.Duration) {
	for i := range n {
		gaps = append(gaps, first+(last-first)*time.Duration(i)/time.Duration(n-1))
	}
	return gaps
}

func mean(values []time.Duration) (sum time.Duration) {
	for _, v := range values {
		sum += v
	}
	return sum / time.Duration(len(values))
}

func TestPollPauseAfterKeepsARecentlyActiveWorkerFast(t *testing.T) {
	gaps := evenGaps(100, 59900*time.Millisecond, 10*time.Millisecond) // the first follows the worker's start
	before := simulateWorker(t, lambdasim.Config{LongPolls: true}, 0, gaps, 0).latencies
	after := simulateWorker(t, lambdasim.Config{PollPauseAfter: time.Minute}, 0, gaps, 0).latencies
	t.Logf("mean %v and longest %v; without a pause %v and %v", mean(after), slices.Max(after), mean(before), slices.Max(before))
	if mean(after) > mean(before)*5/4 || slices.Max(after) > time.Second {
		t.Error("want the latency of long polls")
	}
}

func TestIdleWorkerNoticesAMessageWithinThePause(t *testing.T) {
	// requests allows for the empty claim that just missed the message, and for the claim that returns it.
	const pause, requests = 5 * time.Second, 200 * time.Millisecond
	latencies := simulateWorker(t, lambdasim.Config{}, 0, evenGaps(51, 2*time.Minute, 2*time.Minute+pause), 0).latencies
	t.Logf("mean %v, longest %v", mean(latencies), slices.Max(latencies))
	if longest := slices.Max(latencies); longest > pause+requests || longest < pause/2 {
		t.Errorf("want the longest latency to be about the pause of %v", pause)
	}
}

func TestWorkerPriceMatchesEstimate(t *testing.T) {
	const tolerance = 0.05
	w := withPreset(lean(1, 1000), preset.Standard)
	compare := func(name string, simulated, estimated float64) {
		t.Logf("%s: simulated $%.2f a month, estimated $%.2f", name, simulated, estimated)
		if !(math.Abs(estimated-simulated) <= tolerance*simulated) {
			t.Errorf("%s: the estimate is off by more than %g%%", name, 100*tolerance)
		}
	}
	compare("idle", simulateWorker(t, lambdasim.Config{}, 2*time.Minute, nil, time.Hour).monthly, estimator.Waiting(t, w).IdleWorker)
	for _, gap := range []time.Duration{30 * time.Second, 10 * time.Minute} {
		w.Rate = 1 / gap.Seconds()
		for _, after := range []time.Duration{0, time.Minute} {
			w.Stack.PollPauseAfter = after
			b := bill(t, w)
			estimated := b.Waiting.Monthly
			for _, p := range b.Parts {
				estimated += p.Consume * w.Rate * secondsPerMonth / 1e6
			}
			run := simulateWorker(t, lambdasim.Config{PollPauseAfter: after}, 0, slices.Repeat([]time.Duration{gap}, 20), 0)
			compare(fmt.Sprintf("a message every %v with pollPauseAfter=%v", gap, after), run.monthly, estimated)
		}
	}
}

// The prices include the messages and the scheduled runs, but no alarms or metrics.
func TestWorkersOfALightLoadAreCheap(t *testing.T) {
	// A message may wait for one pause, and for requests that need a cold start.
	const tolerance, maxDelay = 0.25, 6 * time.Second
	for flags, maxMonthly := range map[string]float64{
		"-workers 1 -rate 0.0167 -duration 2h": 2.50,
		"-workers 10 -rate 1 -duration 15m":    35,
	} {
		t.Run(flags, func(t *testing.T) {
			load, err := lambdasim.ParseLoad(fmt.Sprintf("-size 1000 -calm 5s -ramp 0s -seed %d %s", seed.Value(t), flags))
			if err != nil {
				t.Fatal(err)
			}
			r := lambdasim.Run(t, load)
			all := r.From(0)
			monthly, p99 := r.Dollars()*secondsPerMonth/load.Duration.Seconds(), all.Deliveries.Percentile(99)
			if monthly > maxMonthly || p99 > maxDelay || r.Undelivered > 0 {
				t.Errorf("$%.2f a month, want at most $%.2f with a p99 of %v:\n%s", monthly, maxMonthly, maxDelay, r.Summary())
			}
			w := withPreset(lean(1, 1000), preset.Standard)
			w.Rate, w.Workers, w.Producers = float64(all.Acknowledged)/load.Duration.Seconds(), load.Workers, 0
			simulated, estimated := perMillion(r), estimatedPerMillion(bill(t, w))
			t.Logf("$%.2f a month with a p99 of %v; a million cost $%.2f, estimated $%.2f", monthly, p99, simulated, estimated)
			if !(math.Abs(estimated-simulated) <= tolerance*simulated) {
				t.Errorf("the estimate is off by more than %g%%", 100*tolerance)
			}
		})
	}
}
