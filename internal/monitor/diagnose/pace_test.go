package diagnose_test

import (
	"math"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// workers run the jobs of a fixture, and are observed every 5 seconds by a process that has never seen them before.
type workers struct {
	*fixture
	count    int
	duration func() time.Duration
	running  []timedJob
}

type timedJob struct {
	receipts []queue.Receipt
	ends     queue.Millis
}

func withJobs(t *testing.T, jobs int, test func(w *workers)) {
	t.Helper()
	setup{sub: topics.SubscriptionConfig{VisibilityTimeout: time.Hour, CompletionTopic: "dead"}}.run(t, func(f *fixture) {
		f.Send("orders", make([]produce.Message, jobs)...)
		random := rand.New(rand.NewPCG(1, 2))
		test(&workers{fixture: f, count: 4, duration: func() time.Duration { return time.Duration(10+random.IntN(21)) * time.Second }})
	})
}

// run returns the observations that have an estimate, by the time since the call.
func (w *workers) run(d time.Duration) map[time.Duration]wire.Pace {
	paces := make(map[time.Duration]wire.Pace)
	for elapsed := time.Duration(0); elapsed < d; elapsed += time.Second {
		w.running = slices.DeleteFunc(w.running, func(j timedJob) bool {
			if j.ends <= w.Millis() {
				w.Ack("orders", "worker", j.receipts...)
			}
			return j.ends <= w.Millis()
		})
		for len(w.running) < w.count {
			w.running = append(w.running, timedJob{w.claim(1), w.Millis().Add(w.duration())})
		}
		if elapsed%(5*time.Second) == 0 {
			if report := w.report(w.NewProcess()); report.Pace().TimeLeft > 0 {
				paces[elapsed] = report.Pace()
			}
		}
		w.Advance(time.Second)
	}
	return paces
}

// wantRate checks that each observation from a time on has an estimate, whose rate is near want.
func (w *workers) wantRate(paces map[time.Duration]wire.Pace, from, to time.Duration, want, tolerance float64) {
	w.T.Helper()
	for at := from; at < to; at += 5 * time.Second {
		if got := paces[at].FinishRate; got < want*(1-tolerance) || got > want*(1+tolerance) {
			w.T.Errorf("after %s: got %.3f jobs a second, want %.3f", at, got, want)
		}
	}
}

func TestTimeLeftOfSlowJobsIsSteadyWithoutAProcessThatRemembers(t *testing.T) {
	withJobs(t, 300, func(w *workers) {
		w.Advance(time.Hour) // the wait for the first worker must not count
		w.report(w.NewProcess())
		paces := w.run(20 * time.Minute)
		w.wantRate(paces, time.Minute, 3*time.Minute, 0.2, 0.2)
		w.wantRate(paces, 3*time.Minute, 20*time.Minute, 0.2, 0.1)
		for at, pace := range paces {
			if want := (25*time.Minute - at).Seconds(); pace.TimeLeft < want*0.75 || pace.TimeLeft > want*1.25 {
				t.Errorf("after %s: got %.0f seconds left, want about %.0f", at, pace.TimeLeft, want)
			}
		}
	})
}

func TestTimeLeftFollowsMoreWorkersAndAPause(t *testing.T) {
	withJobs(t, 900, func(w *workers) {
		w.run(10 * time.Minute)
		w.count = 12
		w.wantRate(w.run(6*time.Minute), 3*time.Minute, 6*time.Minute, 0.6, 0.2)

		w.Must(w.Topics.Pause(w.T.Context(), "orders", true))
		w.count = 0
		if paces := w.run(5 * time.Minute); len(paces) > 0 {
			t.Errorf("got %v while paused, want no estimate", paces)
		}
		w.Must(w.Topics.Pause(w.T.Context(), "orders", false))
		w.count = 4
		w.wantRate(w.run(3*time.Minute), 90*time.Second, 3*time.Minute, 0.2, 0.25)
	})
}

func TestTimeLeftOfJobsThatEndInWaves(t *testing.T) {
	withJobs(t, 400, func(w *workers) {
		w.count, w.duration = 30, func() time.Duration { return 3 * time.Minute }
		w.wantRate(w.run(20*time.Minute), 6*time.Minute, 20*time.Minute, 1.0/6, 0.26)
	})
}

func TestTimeLeftOfEqualJobsFallsSteadily(t *testing.T) {
	withJobs(t, 120, func(w *workers) {
		w.duration = func() time.Duration { return 20 * time.Second }
		for range w.count { // nobody looks until the first jobs are nearly done
			w.running = append(w.running, timedJob{w.claim(1), w.Millis().Add(w.duration())})
		}
		w.Advance(17 * time.Second)
		paces := w.run(5 * time.Minute)
		w.wantRate(paces, 45*time.Second, 5*time.Minute, 0.2, 0.05)
		for at, pace := range paces {
			if want := (10*time.Minute - 17*time.Second - at).Seconds(); math.Abs(pace.TimeLeft-want) > want/20 {
				t.Errorf("after %s: got %.0f seconds left, want %.0f", at, pace.TimeLeft, want)
			}
		}
	})
}

func TestTimeLeftCostsAWriteAMinute(t *testing.T) {
	withJobs(t, 300, func(w *workers) {
		versions := make(map[string]bool)
		for range 120 {
			w.run(5 * time.Second)
			versions[string(w.NewProcess().Topic("orders").Subscriptions["worker"].Advisory.Bytes())] = true
		}
		if len(versions) > 12 {
			t.Errorf("the history was written %d times in 10 minutes", len(versions))
		}
	})
}
