package keylock_test

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/keylock"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

// timeline makes calls at given times, and records when each batch starts.
type timeline struct {
	keylock.Group[string, int]
	began time.Time
	// takes returns how long a batch takes to serve.
	takes func(items []int) time.Duration
	calls sync.WaitGroup

	mu      sync.Mutex
	batches []string
}

func newTimeline(opts keylock.GroupOptions[int]) *timeline {
	return &timeline{
		Group: keylock.NewGroup[string](opts), began: time.Now(), takes: func([]int) time.Duration { return 10 * time.Millisecond },
	}
}

// callAt makes one call at each time, in milliseconds. The time is also the call's item.
func (l *timeline) callAt(ctx context.Context, times ...int) {
	for _, ms := range times {
		l.calls.Go(func() {
			time.Sleep(time.Duration(ms) * time.Millisecond)
			_ = l.Do(ctx, "k", ms, l.serve)
		})
	}
}

func (l *timeline) serve(_ context.Context, items []int) {
	l.mu.Lock()
	l.batches = append(l.batches, fmt.Sprint(time.Since(l.began).Milliseconds(), items))
	l.mu.Unlock()
	time.Sleep(l.takes(items))
}

func (l *timeline) want(t *testing.T, want ...string) {
	t.Helper()
	l.calls.Wait()
	time.Sleep(time.Minute)
	if !slices.Equal(l.batches, want) {
		t.Errorf("got batches %q, want %q", l.batches, want)
	}
	if n := l.Len(); n != 0 {
		t.Errorf("the idle group holds %d keys", n)
	}
}

func TestGroupPacing(t *testing.T) {
	const interval = 100 * time.Millisecond
	for _, c := range []struct {
		name  string
		opts  keylock.GroupOptions[int]
		calls []int
		want  []string
	}{
		{
			"without an interval, a batch starts when the previous one ends",
			keylock.GroupOptions[int]{MaxBatch: 9},
			[]int{0, 1, 2, 15},
			[]string{"0 [0]", "10 [1 2]", "20 [15]"},
		},
		{
			"calls that do not overlap are never paced",
			keylock.GroupOptions[int]{MaxBatch: 9, Interval: interval},
			[]int{0, 11, 22},
			[]string{"0 [0]", "11 [11]", "22 [22]"},
		},
		{
			"two overlapping calls are never paced",
			keylock.GroupOptions[int]{MaxBatch: 9, Interval: interval},
			[]int{0, 5, 12, 25, 41},
			[]string{"0 [0]", "10 [5]", "20 [12]", "30 [25]", "41 [41]"},
		},
		{
			"three overlapping calls start the pacing, and a call after a quiet time does not wait",
			keylock.GroupOptions[int]{MaxBatch: 9, Interval: interval},
			[]int{0, 5, 6, 50, 60, 130, 140, 350},
			[]string{"0 [0]", "10 [5 6]", "110 [50 60]", "210 [130 140]", "350 [350]"},
		},
		{
			"pacing ends five intervals after three calls overlapped",
			keylock.GroupOptions[int]{MaxBatch: 9, Interval: interval},
			[]int{0, 5, 6, 21, 115, 215, 315, 415, 515, 531},
			[]string{"0 [0]", "10 [5 6]", "110 [21]", "210 [115]", "310 [215]", "410 [315]", "510 [415]", "520 [515]", "531 [531]"},
		},
		{
			"three waiting calls extend the pacing",
			keylock.GroupOptions[int]{MaxBatch: 9, Interval: interval},
			[]int{0, 5, 6, 400, 420, 430, 440, 520, 620},
			[]string{"0 [0]", "10 [5 6]", "400 [400]", "500 [420 430 440]", "600 [520]", "700 [620]"},
		},
		{
			"a full batch does not wait for the interval",
			keylock.GroupOptions[int]{MaxBatch: 2, Interval: interval},
			[]int{0, 5, 6, 25, 26, 30},
			[]string{"0 [0]", "10 [5 6]", "30 [25 26]", "130 [30]"},
		},
		{
			"an item that does not fit starts the next batch",
			keylock.GroupOptions[int]{MaxBatch: 9, Fits: func(_ []int, item int) bool { return item != 3 }},
			[]int{0, 1, 2, 3, 4},
			[]string{"0 [0]", "10 [1 2]", "20 [3 4]"},
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				l := newTimeline(c.opts)
				l.callAt(t.Context(), c.calls...)
				l.want(t, c.want...)
			})
		})
	}
}

func TestStalledBatchDelaysTheNextByAtMostMaxWait(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		l := newTimeline(keylock.GroupOptions[int]{MaxBatch: 9, MaxWait: 500 * time.Millisecond})
		l.takes = func(items []int) time.Duration {
			if items[0] == 0 {
				return 10 * time.Second
			}
			return time.Millisecond
		}
		l.callAt(t.Context(), 0, 5, 6, 600)
		l.want(t, "0 [0]", "505 [5 6]", "600 [600]")
	})
}

func TestBatchIsServedAfterItsFirstCallLeaves(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		l := newTimeline(keylock.GroupOptions[int]{MaxBatch: 9})
		impatient, cancel := context.WithTimeout(t.Context(), 5*time.Millisecond)
		defer cancel()
		l.callAt(impatient, 1)
		l.callAt(t.Context(), 0, 2, 3)
		l.want(t, "0 [0]", "10 [2 3]")
	})
}

func TestCallThatLeftDoesNotCountForPacing(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		l := newTimeline(keylock.GroupOptions[int]{MaxBatch: 9, Interval: 100 * time.Millisecond})
		impatient, cancel := context.WithTimeout(t.Context(), 2*time.Millisecond)
		defer cancel()
		l.callAt(impatient, 1)
		l.callAt(t.Context(), 0, 3, 21)
		l.want(t, "0 [0]", "10 [3]", "21 [21]")
	})
}

func TestLinger(t *testing.T) {
	for name, c := range map[string]struct {
		calls []int
		want  []string
	}{
		"few calls never wait":         {[]int{0, 1, 2}, []string{"0 [0]", "10 [1 2]"}},
		"ends when the calls are back": {[]int{0, 1, 2, 3, 12}, []string{"0 [0]", "12 [1 2 3 12]"}},
		"ends at its limit":            {[]int{0, 1, 2, 3}, []string{"0 [0]", "15 [1 2 3]"}},
		"outlasts an empty queue":      {[]int{0, 1, 2, 3, 4, 26, 27, 41}, []string{"0 [0]", "15 [1 2 3 4]", "30 [26 27]", "41 [41]"}},
	} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				l := newTimeline(keylock.GroupOptions[int]{MaxBatch: 100, Linger: 5 * time.Millisecond, Weight: func(int) int { return 2 }})
				l.callAt(t.Context(), c.calls...)
				l.want(t, c.want...)
			})
		})
	}
}
