package cost_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/aws/cost"
	"github.com/spillway-mq/spillway/internal/aws/preset"
)

// lean returns a workload on the lean stack, with the defaults of "spillway cost".
// Small messages are kept for four days, and large ones for an hour once they are consumed.
func lean(batch, size int) cost.Workload {
	w := cost.Workload{Batch: batch, Size: size, Segments: 1, Groups: 1, Workers: 1, Producers: 1, Rate: 100, PiggybackAcks: true}
	if size > 1000 {
		w.Consumed = time.Hour
	} else {
		w.Keep = 4 * 24 * time.Hour
	}
	return withPreset(w, preset.Lean)
}

// withPreset returns the same load on a stack with the defaults of the named preset.
func withPreset(w cost.Workload, name string) cost.Workload {
	settings := preset.Defaults(name)
	w.Stack, w.RecoveryDays = cost.StackOf(settings), settings.RecoveryDays
	return w
}

// targets are the most that the lean stack may cost, in dollars per million messages, without waiting.
var targets = []struct {
	batch, size int
	most        float64
}{
	{batch: 1, size: 1000, most: 3.15},
	{batch: 10, size: 1000, most: 0.92},
	{batch: 100, size: 1000, most: 0.10},
	{batch: 1000, size: 1000, most: 0.014},
	{batch: 10, size: 100_000, most: 0.95},
	{batch: 100, size: 100_000, most: 0.35},
}

func TestLeanStackMeetsTargets(t *testing.T) {
	for _, target := range targets {
		w := lean(target.batch, target.size)
		t.Run(describe(w), func(t *testing.T) {
			b := bill(t, w)
			t.Logf("$%.4f a million\n%s", b.PerMillion, details(b))
			if b.PerMillion > target.most {
				t.Errorf("want at most $%g", target.most)
			}
		})
	}
}

// upload returns the load of one message of 10 MB a second, which is sent by reference.
func upload() cost.Workload {
	w := lean(1, 10_000_000)
	w.Rate = 1
	return w
}

// stream returns the load of 10,000 messages of 1 KB a second, in batches of 1,000.
func stream() cost.Workload {
	w := lean(1000, 1000)
	w.Rate = 10_000
	return w
}

// withShortWindow returns the same load on a standard stack that can restore three days.
func withShortWindow(w cost.Workload) cost.Workload {
	w = withPreset(w, preset.Standard)
	w.RecoveryDays = 3
	return w
}

// The prices of messages are whole bills, with waiting and fixed costs.
func TestStandardStackWithShortWindowMeetsTargets(t *testing.T) {
	standard := func(w cost.Workload) *cost.Bill { return bill(t, withShortWindow(w)) }
	large, streamed := standard(lean(10, 100_000)), standard(stream())
	for _, target := range []struct {
		name      string
		got, most float64
	}{
		{"an idle month", large.Idle.Total, 2},
		{"a month of an idle worker", large.Waiting.IdleWorker, 1.50},
		{"a million messages of 100 KB", large.TotalPerMillion(), 1.90},
		{"a million messages of 10 MB", standard(upload()).TotalPerMillion(), 55},
		{"a million messages of 1 KB at 10,000 a second", streamed.TotalPerMillion(), 0.022},
	} {
		t.Logf("%s: $%.4f", target.name, target.got)
		if !(target.got > 0 && target.got <= target.most) {
			t.Errorf("%s: $%.4f, want at most $%g", target.name, target.got, target.most)
		}
	}
}

// details lists the parts of a bill and the requests behind them.
func details(b *cost.Bill) string {
	var out strings.Builder
	for _, p := range b.Parts {
		fmt.Fprintf(&out, "%-22s %.4f (produce %.4f, consume %.4f, compact %.4f)\n", p.Name, p.Total, p.Produce, p.Consume, p.Compact)
	}
	u := b.Usage
	fmt.Fprintf(&out, "%d messages\nproduce:\n%sconsume:\n%scompaction:\n%sretention:\n%ssweep:\n%s",
		u.Messages, u.Produce.Meter, u.Consume.Meter, u.Compact.Meter, u.Retention.Meter, u.Sweep.Meter)
	return out.String()
}
