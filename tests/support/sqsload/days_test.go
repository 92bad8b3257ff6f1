package sqsload

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/background/scale"
	"github.com/spillway-mq/spillway/internal/store/blob/memblob"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/internal/transport/sqsapi"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/process"
	"github.com/spillway-mq/spillway/tests/support/seed"
)

// fleet is three servers on the same stores. A tenth of their store calls fail, and each server crashes during one.
type fleet struct {
	records *memmeta.Store
	objects *memblob.Store

	mu      sync.Mutex // guards what follows
	rng     *rand.Rand
	faulty  bool
	servers [3]*server
	counts  map[string]int
}

type server struct {
	*system.System
	http.Handler
	plan *fault.Plan
}

// pick returns a server, replacing it first if it has crashed, and a random number.
func (f *fleet) pick() (*server, int) {
	f.mu.Lock()
	defer f.mu.Unlock()
	i := f.rng.IntN(len(f.servers))
	if old := f.servers[i]; old == nil || old.plan.Crashed() {
		f.servers[i] = f.start()
		if old != nil {
			f.counts["restarts"]++
			f.counts["faults"] += len(old.plan.Fired())
		}
	}
	return f.servers[i], f.rng.IntN(1000)
}

func (f *fleet) start() *server {
	var rules []fault.Rule
	if life := 1 + f.rng.IntN(400); f.faulty {
		rules = []fault.Rule{{Nth: life, Fault: []fault.Fault{fault.CrashBefore, fault.CrashAfter}[life%2]}}
		faults := []fault.Fault{fault.FailBefore, fault.FailAfter, fault.Throttle, fault.Late, fault.Repeat, fault.Delay}
		for range life / 10 {
			rules = append(rules, fault.Rule{Nth: 1 + f.rng.IntN(life), Fault: faults[f.rng.IntN(len(faults))]})
		}
	}
	s := &server{plan: fault.NewPlan(fault.Options{Before: func(context.Context) { time.Sleep(time.Second) }}, rules...)}
	s.System = system.New(system.Deps{Meta: fault.Meta(f.records, s.plan), Blob: fault.Blob(f.objects, s.plan), Profile: system.PostgreSQL(), KeepSealed: 8})
	s.Handler = rest.New(s.System, rest.Deps{SQS: sqsapi.ForSystem(s.System, sqsapi.Deps{Authenticate: sqsapi.Anyone})})
	return s
}

func (f *fleet) setFaulty(faulty bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.faulty, f.servers = faulty, [3]*server{}
}

// RoundTrip implements http.RoundTripper. Delayed store calls take effect within about three minutes, most of them
// while the client is retrying.
func (f *fleet) RoundTrip(req *http.Request) (*http.Response, error) {
	s, n := f.pick()
	w := httptest.NewRecorder()
	s.ServeHTTP(w, req)
	time.AfterFunc(100*time.Millisecond<<(n%12), s.plan.Release)
	if s.plan.Crashed() {
		return nil, errors.New("connection reset")
	}
	return w.Result(), nil
}

// maintain splits or merges, and does the background work. All of it may fail.
func (f *fleet) maintain(ctx context.Context, topic string) (reshaped bool) {
	s, n := f.pick()
	defer s.plan.Release()
	f.records.Sweep(queue.MillisOf(time.Now()))
	m, err := s.Catalog.Reload(ctx, topic)
	if err != nil {
		return false
	}
	if i := n % len(m.Open); i == 0 && len(m.Open) < 4 || len(m.Open) < 3 {
		_, err = s.Scale.Split(ctx, scale.SplitRequest{Topic: topic, Segment: m.Open[i].ID})
	} else {
		i = max(i, 1)
		_, err = s.Scale.Merge(ctx, scale.MergeRequest{Topic: topic, Segments: []queue.SegmentID{m.Open[i-1].ID, m.Open[i].ID}})
	}
	_, _ = s.Scale.Run(ctx)
	_, _ = s.Compact.Run(ctx)
	return err == nil
}

// TestTwoDaysOfFIFO_Slow makes SPILLWAY_FIFO_SEEDS runs, in which each group sends a batch every SPILLWAY_FIFO_INTERVAL
// seconds.
func TestTwoDaysOfFIFO_Slow(t *testing.T) {
	interval := time.Duration(process.Number(t, "SPILLWAY_FIFO_INTERVAL", 600)) * time.Second
	for run := range uint64(process.Number(t, "SPILLWAY_FIFO_SEEDS", 1)) {
		t.Run(fmt.Sprint(run), func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) { twoDays(t, seed.Value(t)+run, interval) })
		})
	}
}

func twoDays(t *testing.T, runSeed uint64, interval time.Duration) {
	f := &fleet{records: memmeta.New(t), objects: memblob.New(t, time.Now, memblob.Options{}), rng: rand.New(rand.NewPCG(runSeed, 99)), counts: make(map[string]int)}
	l := Start(t.Context(), t, Options{
		Seed: runSeed, Endpoint: "http://127.0.0.1", Transport: f, Queue: "orders.fifo", Interval: interval, Retry: time.Second, Visibility: 30 * time.Second,
	})
	f.setFaulty(true)
	reshaped := 0
	for began := time.Now(); time.Since(began) < 48*time.Hour && !t.Failed(); time.Sleep(min(3*interval, time.Hour)) {
		if f.maintain(t.Context(), l.Queue) {
			reshaped++
		}
	}
	f.setFaulty(false)
	counts := l.Finish(10*interval + time.Hour)
	time.Sleep(time.Hour) // let delayed store calls take effect
	counts["splits and merges"], counts["restarts"], counts["faults"] = reshaped, f.counts["restarts"], f.counts["faults"]
	t.Log(counts)
	for _, what := range []string{"deleted", "resends", "ids used again", "left to expire", "failed calls", "splits and merges", "restarts"} {
		if counts[what] < 5 && !t.Failed() {
			t.Errorf("too few %s: the run shows nothing", what)
		}
	}
}
