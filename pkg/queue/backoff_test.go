package queue_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

func TestBackoffDoesNotOverflow(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		b := queue.Backoff{First: time.Minute, Last: time.Hour}
		for n := 6; n < 70; n++ {
			began := time.Now()
			if err := b.Wait(t.Context(), n, nil); err != nil || time.Since(began) != b.Last {
				t.Errorf("after attempt %d: got %v, %v; want %v", n, time.Since(began), err, b.Last)
			}
		}
	})
}

func TestBackoff(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		b := queue.Backoff{First: 5 * time.Millisecond, Last: 200 * time.Millisecond}
		half := func(d time.Duration) time.Duration { return d / 2 }
		for _, tc := range []struct {
			n      int
			jitter func(time.Duration) time.Duration
			want   time.Duration
		}{
			{0, nil, 5 * time.Millisecond},
			{1, nil, 10 * time.Millisecond},
			{5, nil, 160 * time.Millisecond},
			{6, nil, 200 * time.Millisecond},
			{1000, nil, 200 * time.Millisecond},
			{1, half, 5 * time.Millisecond},
		} {
			began := time.Now()
			if err := b.Wait(t.Context(), tc.n, tc.jitter); err != nil || time.Since(began) != tc.want {
				t.Errorf("before attempt %d: got %v, %v; want %v", tc.n+1, time.Since(began), err, tc.want)
			}
		}
		gone := errors.New("gone")
		ctx, cancel := context.WithCancelCause(t.Context())
		cancel(gone)
		if err := b.Wait(ctx, 3, nil); !errors.Is(err, gone) {
			t.Errorf("canceled context: got %v, want its cause", err)
		}
	})
}
