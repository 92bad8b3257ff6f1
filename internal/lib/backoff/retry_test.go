package backoff_test

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/backoff"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

func TestRetrySchedule(t *testing.T) {
	half := func(d time.Duration) time.Duration { return d / 2 }
	for _, c := range []struct {
		name  string
		retry backoff.Retry
		// skip lists the attempts that call SkipWait.
		skip []int
		// starts and end are in seconds. The context ends after 101.
		starts   []int
		end      int
		canceled bool
	}{
		{name: "delay doubles up to its maximum", retry: backoff.Retry{Limit: 5}, starts: []int{0, 10, 30, 60, 90}, end: 90},
		{name: "single attempt", retry: backoff.Retry{Limit: 1}, starts: []int{0}},
		{name: "jitter", retry: backoff.Retry{Limit: 3, Jitter: half}, starts: []int{0, 5, 15}, end: 15},
		{name: "immediate retries", retry: backoff.Retry{Limit: 5, Immediate: 2}, starts: []int{0, 0, 0, 10, 30}, end: 30},
		{name: "skipped wait", retry: backoff.Retry{Limit: 3}, skip: []int{0}, starts: []int{0, 0, 20}, end: 20},
		{name: "wait after the last attempt", retry: backoff.Retry{Limit: 2, WaitAfterLast: true}, starts: []int{0, 10}, end: 30},
		{name: "skipped last wait", retry: backoff.Retry{Limit: 2, WaitAfterLast: true}, skip: []int{1}, starts: []int{0, 10}, end: 10},
		{name: "no limit", starts: []int{0, 10, 30, 60, 90}, end: 101, canceled: true},
		{name: "canceled before the limit", retry: backoff.Retry{Limit: 6}, starts: []int{0, 10, 30, 60, 90}, end: 101, canceled: true},
	} {
		t.Run(c.name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				ctx, cancel := context.WithTimeout(t.Context(), 101*time.Second)
				defer cancel()
				began := time.Now()
				elapsed := func() int { return int(time.Since(began) / time.Second) }
				retry := c.retry
				retry.Delay = queue.Backoff{First: 10 * time.Second, Last: 30 * time.Second}
				var starts []int
				for n := range retry.Attempts(ctx) {
					if n != len(starts) || retry.IsLast() != (n == retry.Limit-1) {
						t.Errorf("attempt %d has the number %d, and IsLast is %t", len(starts), n, retry.IsLast())
					}
					starts = append(starts, elapsed())
					if slices.Contains(c.skip, n) {
						retry.SkipWait()
					}
				}
				if !slices.Equal(starts, c.starts) || elapsed() != c.end || retry.Canceled() != c.canceled {
					t.Errorf("attempts at %v, end at %d, canceled %t; want %v, %d, %t", starts, elapsed(), retry.Canceled(), c.starts, c.end, c.canceled)
				}
			})
		})
	}
}

func TestResetRestoresTheLimitAndTheDelay(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		retry := backoff.Retry{Limit: 2, Delay: backoff.RateLimit}
		began := time.Now()
		retry.Next(t.Context())
		retry.Reset()
		if !retry.Next(t.Context()) || retry.Next(t.Context()) {
			t.Error("Reset did not allow exactly two more attempts")
		}
		if got, want := time.Since(began), 2*backoff.RateLimit.First; got != want {
			t.Errorf("waited %v, want %v", got, want)
		}
	})
}

func TestFirstAttemptAllocatesNothing(t *testing.T) {
	ctx, ids := t.Context(), new(queue.IDs)
	attempts := 0
	allocs := testing.AllocsPerRun(10, func() {
		retry := backoff.Retry{Limit: 3, Delay: backoff.Contention, Jitter: ids.Jitter}
		for range retry.Attempts(ctx) {
			attempts++
			break
		}
	})
	if allocs != 0 || attempts == 0 {
		t.Errorf("%v allocations per loop in %d attempts, want none", allocs, attempts)
	}
}
