package flood_test

import (
	"math"
	"os"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/tests/support/faketime"
)

// short is a flood of a few minutes, with a tenth of the load and of the store's limits.
func short() plan {
	return plan{
		limit: 100, target: 500, calm: time.Minute, flood: 3 * time.Minute,
		smallProducers: 10, smallBatch: 20, bigProducers: 98, bigBatch: 100, window: 10 * time.Second,
	}
}

// full is the flood of docs/guides/scaling.md.
func full() plan {
	return plan{
		limit: 1000, target: 5000, calm: 10 * time.Minute, flood: 10 * time.Minute,
		smallProducers: 100, smallBatch: 20, bigProducers: 980, bigBatch: 100, window: 10 * time.Second,
	}
}

// TestFlood offers a small load, then a thousand times as much, then none. No acknowledged message is lost or
// reordered, latency soon returns to normal, and the number of segments rises and falls with the load.
// SPILLWAY_FLOOD=full runs the full flood, and SPILLWAY_FLOOD_PLOT names a file for its plot.
func TestFlood(t *testing.T) {
	p := short()
	if os.Getenv("SPILLWAY_FLOOD") == "full" {
		p = full()
	}
	var r *run
	faketime.Test(t, func(t *testing.T) {
		r = newRun(t, p)
		r.execute()
	})
	r.t = t
	total := r.checkLog()
	counts := r.store.Counts()
	t.Logf("%d messages, in order by key; %d store calls, %.0f write units, %d throttled; %d requests skipped by blocked producers\n%s",
		total, counts.Requests, counts.Units, counts.Throttles, r.missed, r.table())
	if file := os.Getenv("SPILLWAY_FLOOD_PLOT"); file != "" {
		if err := os.WriteFile(file, []byte(r.plot()), 0o600); err != nil {
			t.Error(err)
		}
	}
	r.checkCurve()
}

// maxLatency bounds a request including its retries. A request that segment changes starve forever would hardly show in
// the percentiles.
const maxLatency = time.Minute

// longestMerge bounds the time from the end of the flood until one segment is left. Merges go by a 20-minute mean of
// the load, which has to fall from above the target to half of it for all segments together, in steps of ten minutes.
const longestMerge = 80 * time.Minute

// checkCurve checks the latency, and how fast the number of segments follows the load.
func (r *run) checkCurve() {
	t := r.t
	if r.slowest > maxLatency {
		t.Errorf("a request took %v, want at most %v", r.slowest, maxLatency)
	}
	normal, peak := time.Duration(0), 0
	calm, flood := int(r.plan.calm/r.plan.window), int((r.plan.calm+r.plan.flood)/r.plan.window)
	for i, w := range r.curve {
		if i < calm && i > 0 {
			normal = max(normal, w.p99)
		}
		peak = max(peak, w.segments)
	}
	// Latency is back to normal from the window on after which no p99 is more than 1.5 times the worst one before the
	// flood.
	back := flood
	for back > calm && r.curve[back-1].p99 <= normal*3/2 {
		back--
	}
	if back == flood {
		t.Errorf("latency does not get back to normal (%v): p99 is %v in the end", normal, r.curve[flood-1].p99)
		return
	}
	doublings := int(math.Ceil(math.Log2(float64(peak))))
	since, until, runs := r.plan.calm, r.curve[back].at, 0
	for _, round := range r.rounds {
		if round.rep.Led && round.at > since && round.at <= until {
			runs++
		}
	}
	t.Logf("p99 %v before the flood, within 1.5 times of that after %v and %d leader runs for %d doublings (%d segments); slowest request %v",
		normal, until-since, runs, doublings, peak, r.slowest)
	if runs > 2*doublings {
		t.Errorf("the leader needed %d runs for %d doublings, want at most two for each", runs, doublings)
	}
	_, offered := r.plan.offered()
	if least := offered / int(r.plan.target) / 2; peak < least || peak > 6*least {
		t.Errorf("got %d segments for %d messages/s at %d each, want %d to %d", peak, offered, r.plan.target, least, 6*least)
	}
	last := r.curve[len(r.curve)-1]
	if last.segments != 1 {
		t.Errorf("got %d segments after %v, want 1", last.segments, last.at)
	}
	merged := r.mergedAt() - r.plan.calm - r.plan.flood
	t.Logf("one segment again %v after the flood", merged)
	if merged > longestMerge {
		t.Errorf("merging took %v, want at most %v", merged, longestMerge)
	}
}

// mergedAt returns the time from which the topic had only one segment.
func (r *run) mergedAt() time.Duration {
	i := len(r.curve)
	for i > 0 && r.curve[i-1].segments == 1 {
		i--
	}
	return time.Duration(i) * r.plan.window
}
