package amount_test

import (
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/amount"
)

// A retention period without a unit is rejected: a user who meant days would lose data if it were read as seconds.
func TestRetention(t *testing.T) {
	for in, want := range map[string]time.Duration{"forever": 0, "0": 0, "0s": 0, "7d": 7 * 24 * time.Hour, "90s": 90 * time.Second, "1h30m": 90 * time.Minute} {
		if got, err := amount.Retention(in); err != nil || got != want {
			t.Errorf("Retention(%q) = %v, %v, want %v", in, got, err, want)
		}
	}
	for _, in := range []string{"", "7", "1e9", "-1", "-7d", "7 days", "7 d", "for ever", "NaN"} {
		if got, err := amount.Retention(in); err == nil {
			t.Errorf("Retention(%q) = %v, want an error", in, got)
		}
	}
}

func TestText(t *testing.T) {
	for want, d := range map[string]time.Duration{
		"0s": 0, "7d": 7 * 24 * time.Hour, "36h": 36 * time.Hour, "1h30m": 90 * time.Minute, "10m": 10 * time.Minute, "1h0m5s": time.Hour + 5*time.Second,
		"90ms": 90 * time.Millisecond, "20s": 20 * time.Second, "10h": 10 * time.Hour, "1m30s": 90 * time.Second,
	} {
		got := amount.Text(d)
		if back, err := amount.Duration(got); got != want || err != nil || back != d {
			t.Errorf("Text(%v) = %q, which is read as %v (%v), want %q", d, got, back, err, want)
		}
	}
}

func TestSizeText(t *testing.T) {
	for want, n := range map[string]int64{"0": 0, "1500": 1500, "64KiB": 64 << 10, "16MB": 16e6, "10GB": 10e9, "3GiB": 3 << 30, "2TB": 2e12} {
		got := amount.SizeText(n)
		if back, err := amount.Size(got); got != want || back != n || err != nil {
			t.Errorf("SizeText(%d) = %q, want %q; it parses as %d, %v", n, got, want, back, err)
		}
	}
}
