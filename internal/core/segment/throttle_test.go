package segment_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/core/segment"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

// hotStore throttles the partition of the next appends, and records when each append arrives.
type hotStore struct {
	meta.Store
	throttles int
	arrivals  []time.Time
}

func (s *hotStore) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	s.arrivals = append(s.arrivals, time.Now())
	if len(s.arrivals) <= s.throttles {
		return meta.Result{}, &queue.Error{Op: "test", Kind: queue.KindThrottled, Err: &meta.HotPartition{PK: op.Target().PK}}
	}
	return s.Store.Apply(ctx, op)
}

func TestHotPartitionPausesAppends(t *testing.T) {
	const always, period = 1 << 30, 500 * time.Millisecond
	for name, tc := range map[string]struct {
		failFast, lostWrite bool
		throttles, attempts int
		want                queue.Code
	}{
		"waits for a split":               {throttles: 3, attempts: 4},
		"waits for three seconds at most": {throttles: always, attempts: 7, want: queue.CodeThrottled},
		"fails fast":                      {failFast: true, throttles: 1, attempts: 1, want: queue.CodeThrottled},
		"resolves a lost write":           {failFast: true, lostWrite: true, throttles: 1, attempts: 2},
		"does not hide a lost write":      {failFast: true, lostWrite: true, throttles: always, attempts: 11, want: queue.CodeOutcomeUnknown},
	} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				f := newFixture(t)
				store := &hotStore{Store: f.Records, throttles: tc.throttles}
				log := segment.New(segment.Deps{Meta: store, Blob: f.Objects, IDs: f.IDs, Clock: time.Now})
				commit, reports := f.commitFrom(0, 1), 0
				commit.FailFast, commit.OnHot = tc.failFast, func(context.Context, error) { reports++ }
				if tc.lostWrite {
					commit.FirstAttempt = func(context.Context, queue.TopicID, record.Append) (meta.Result, error) {
						return meta.Result{}, &queue.Error{Op: "test", Kind: queue.KindOutcomeUnknown}
					}
				}
				_, err := log.Append(t.Context(), commit)
				if (err == nil) != (tc.want == "") || err != nil && queue.CodeOf(err) != tc.want {
					t.Fatalf("got %v, want the code %q", err, tc.want)
				}
				if tc.want == queue.CodeThrottled { // during the pause, the next commit fails without a store call
					_, err = log.Append(t.Context(), commit)
					if e, ok := errors.AsType[*queue.Error](err); !ok || e.RetryAfter < period {
						t.Errorf("got %#v, want a RetryAfter", err)
					}
				}
				if len(store.arrivals) != tc.attempts || reports != min(tc.attempts, tc.throttles) {
					t.Errorf("%d attempts and %d reports, want %d attempts and a report for each throttled one", len(store.arrivals), reports, tc.attempts)
				}
				for _, at := range store.arrivals {
					if late := at.Sub(at.Truncate(period)); late > period/4 {
						t.Errorf("an attempt came %v into its period, which leaves no gap for the split", late)
					}
				}
			})
		})
	}
}

// A process notices from two of its commits that all processes together exceed the partition's limit.
func TestWriteRateAboveTheLimitIsReported(t *testing.T) {
	for name, tc := range map[string]struct {
		commits int
		span    time.Duration
		reports int
	}{
		"below the limit":        {200, 500 * time.Millisecond, 0},
		"above the limit":        {500, 500 * time.Millisecond, 1},
		"too brief to tell":      {500, 499 * time.Millisecond, 0},
		"the clock was set back": {500, -500 * time.Millisecond, 0},
	} {
		f := newFixture(t)
		observer, reports := f.newLog(f.Records, f.Objects), 0
		observe := func(sequence uint64) {
			commit := f.commitFrom(0, sequence)
			commit.OnHot = func(context.Context, error) { reports++ }
			f.mustAppend(observer, commit)
		}
		observe(1)
		for n := range uint64(tc.commits) {
			f.mustAppend(f.log, f.commitFrom(1, n+1))
		}
		f.Advance(tc.span)
		observe(2)
		if reports != tc.reports {
			t.Errorf("%s: %d reports, want %d", name, reports, tc.reports)
		}
	}
}

// slowStore delays each append, as conflicts with rolls do.
type slowStore struct {
	meta.Store
	delay time.Duration
}

func (s slowStore) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	time.Sleep(s.delay)
	return s.Store.Apply(ctx, op)
}

// Appends to an overloaded head pile up in conflicts before the store throttles any of them.
func TestCongestedHeadPausesAppendsBeforeItIsThrottled(t *testing.T) {
	const slow = 150 * time.Millisecond
	for name, tc := range map[string]struct {
		commits          int
		delay            time.Duration
		failFast, paused bool
	}{
		"above the limit, and slow":   {commits: 200, delay: slow, failFast: true, paused: true},
		"above the limit, but quick":  {commits: 200, delay: 30 * time.Millisecond, failFast: true},
		"slow, but below the limit":   {commits: 40, delay: slow, failFast: true},
		"a commit that awaits splits": {commits: 200, delay: slow},
	} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				f := newFixture(t)
				for n := range uint64(tc.commits) {
					f.mustAppend(f.log, f.commitFrom(1, n+1))
				}
				log := segment.New(segment.Deps{Meta: slowStore{f.Records, tc.delay}, Blob: f.Objects, IDs: f.IDs, Clock: time.Now})
				fresh := *f.commitFrom(0, 1).Segment
				fresh.Created = queue.MillisOf(time.Now())
				send := func(sequence uint64) error {
					commit := f.commitFrom(0, sequence)
					commit.Segment, commit.FailFast, commit.OnHot = &fresh, tc.failFast, func(context.Context, error) {}
					_, err := log.Append(t.Context(), commit)
					return err
				}
				if err := send(1); err != nil {
					t.Fatal(err)
				}
				began := time.Now()
				err := send(2)
				switch took := time.Since(began); {
				case tc.paused && (!queue.Is(err, queue.KindThrottled) || took != 0):
					t.Errorf("the next append returned %v after %v, want Throttled at once", err, took)
				case !tc.paused && (err != nil || took != tc.delay):
					t.Errorf("the next append returned %v after %v, want success after %v", err, took, tc.delay)
				}
				time.Sleep(500 * time.Millisecond)
				if err := send(3); err != nil {
					t.Errorf("after the pause: %v", err)
				}
			})
		})
	}
}
