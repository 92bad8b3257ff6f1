package loglimit_test

import (
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/loglimit"
)

func TestLimiterAllowsEachKeyOncePerPeriodAndCountsTheRest(t *testing.T) {
	now := time.Unix(1_790_000_000, 0)
	l := loglimit.New(time.Minute, 2, func() time.Time { return now })
	for i, step := range []struct {
		wait    time.Duration
		key     string
		allowed bool
		omitted int64
	}{
		{0, "a", true, 0},
		{0, "a", false, 0},
		{0, "b", true, 0},
		{59 * time.Second, "c", false, 0},
		{time.Second, "c", true, 2},
		{0, "a", true, 0},
		{-time.Hour, "a", true, 0},
	} {
		now = now.Add(step.wait)
		if allowed, omitted := l.Allow(step.key), l.TakeOmitted(); allowed != step.allowed || omitted != step.omitted {
			t.Errorf("step %d: got %v and %d omitted, want %+v", i, allowed, omitted, step)
		}
	}
}
