package flood_test

import (
	"context"
	"encoding/binary"
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/produce"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/lib/tasks"
	"github.com/spillway-mq/spillway/internal/store/blob/memblob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

// backgroundRunner returns a function for system.Deps.Background. The test waits for its tasks when it ends.
func backgroundRunner(t *testing.T) func(func()) {
	work := new(tasks.Group)
	t.Cleanup(func() {
		if err := work.Wait(context.Background()); err != nil {
			t.Error(err)
		}
	})
	return work.Go
}

// newProcess assembles a process on a store.
func newProcess(t *testing.T, store meta.Store) *system.System {
	return system.New(system.Deps{
		Meta: store, Blob: memblob.New(t, time.Now, memblob.Options{}), IDs: newIDs(7), Background: backgroundRunner(t),
		Profile: system.Profile{}.WithoutGroupCommit(),
	})
}

// The commit rate of a topic is at least 0.9 times proportional to its segments, when writers offer more than the store
// allows on each head. The test goes from 1 to 64 segments, and to 256 with SPILLWAY_FLOOD=full.
func TestThroughputIsProportional(t *testing.T) {
	baseline := 0.0
	counts := []int{1, 16, 64}
	if os.Getenv("SPILLWAY_FLOOD") == "full" {
		counts = append(counts, 256)
	}
	for _, n := range counts {
		// One segment accepts between 100 and 200 commits per run, by chance. Averaging over 256 segments brings the
		// error down to 1 or 2%.
		rate, runs := 0.0, max(1, 256/n)
		for i := range runs {
			faketime.Test(t, func(t *testing.T) { rate += commitRate(t, n, uint64(n+1000*i)) / float64(runs) })
		}
		if n == 1 {
			baseline = rate
		}
		t.Logf("%3d segments: %6.0f commits/s, %.2f times the single-segment rate per segment", n, rate, rate/baseline/float64(n))
		if rate < 0.9*baseline*float64(n) {
			t.Errorf("%d segments accept %.0f commits/s, want at least 0.9 times %.0f for each", n, rate, baseline)
		}
	}
}

// commitRate returns the single-message commits per second that a topic of n segments accepts.
func commitRate(t *testing.T, n int, seed uint64) float64 {
	const (
		limit   = 100 // write units: a tenth of DynamoDB's, so that there are fewer commits to simulate
		writers = 2   // per segment: a single writer cannot saturate one
		warmUp  = 3 * time.Second
		measure = 6 * time.Second
	)
	store := newLimitedStore(t, limit, seed)
	if _, _, err := newProcess(t, store.Store).Topics.Create(t.Context(), topic, topics.Config{MinSegments: n, MaxSegments: n}); err != nil {
		t.Fatal(err)
	}
	sys := newProcess(t, store)
	m, err := sys.Topics.Open(t.Context(), topic)
	if err != nil {
		t.Fatal(err)
	}
	keys := make(map[queue.SegmentID]string)
	for i := 0; len(keys) < n; i++ {
		key := fmt.Sprintf("key %d", i)
		keys[m.Route(queue.SlotOf([]byte(key))).ID] = key
	}
	var done atomic.Int64
	var work sync.WaitGroup
	end := time.Now().Add(warmUp + measure)
	for i := range n * writers {
		key := []byte(keys[m.Open[i%n].ID])
		work.Go(func() {
			for time.Now().Before(end) {
				req := produce.Request{Topic: topic, Messages: []produce.Message{{Key: key, Body: binary.BigEndian.AppendUint64(nil, 0)}}}
				result, err := sys.Produce.Produce(context.Background(), req)
				if err == nil && result.Runs[0].Err == nil {
					done.Add(1)
				}
			}
		})
	}
	time.Sleep(warmUp)
	before := done.Load()
	time.Sleep(measure)
	after := done.Load()
	work.Wait()
	return float64(after-before) / measure.Seconds()
}

// A leader run over a topic of 5,000 segments takes less than 10 s.
func TestLeaderOfManySegments(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		store := newLimitedStore(t, 1000, 3)
		bare := newProcess(t, store.Store)
		if _, _, err := bare.Topics.Create(t.Context(), topic, topics.Config{MinSegments: queue.MaxSegments}); err != nil {
			t.Fatal(err)
		}
		m, err := bare.Topics.Open(t.Context(), topic)
		if err != nil {
			t.Fatal(err)
		}
		bare.Topics.RequestRebalance(t.Context(), m, false)
		sys := newProcess(t, store)
		for range 3 {
			time.Sleep(time.Minute)
			began, calls := time.Now(), store.Counts().Requests
			rep, err := sys.Scale.Run(t.Context())
			if err != nil || rep.Watched != 1 {
				t.Fatalf("Run = %+v, %v; want one watched topic", rep, err)
			}
			took := time.Since(began)
			t.Logf("a run over %d segments: %v, %d calls", queue.MaxSegments, took.Round(time.Millisecond), store.Counts().Requests-calls)
			if took > 10*time.Second {
				t.Errorf("a leader run took %v, want at most 10s", took)
			}
		}
	})
}
