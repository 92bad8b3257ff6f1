package queue_test

import (
	"testing"

	"github.com/spillway-mq/spillway/pkg/queue"
)

func TestMillisAppendToMatchesString(t *testing.T) {
	const endOf9999 = 253402300799999
	for _, m := range []queue.Millis{0, 1, -1, 1000, 1_800_000_000_050, 1_800_000_000_123, 1_800_000_000_900, endOf9999, endOf9999 + 1} {
		if got, want := string(m.AppendTo([]byte("at "))), "at "+m.String(); got != want {
			t.Errorf("%d: got %q, want %q", int64(m), got, want)
		}
	}
}

func TestEarlierTreatsZeroAsNever(t *testing.T) {
	for _, c := range []struct{ a, b, want queue.Millis }{{0, 0, 0}, {0, 2, 2}, {2, 0, 2}, {1, 2, 1}, {2, 1, 1}} {
		if got := queue.Earlier(c.a, c.b); got != c.want {
			t.Errorf("Earlier(%d, %d) = %d, want %d", c.a, c.b, got, c.want)
		}
	}
}
