package flood_test

import (
	"context"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/produce"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/jobs/scale"
	"github.com/spillway-mq/spillway/internal/store/blob/memblob"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const topic = "orders"

// sequential, as the last byte of a body, marks a batch whose messages have one key and consecutive numbers, so that
// the first body determines all others.
const sequential = 0xff

// plan describes the offered load and the store's limits. A run has three phases: calm, flood and idle.
type plan struct {
	// limit is the write units per second of a partition key. target is the topic's TargetMessages.
	limit  float64
	target int64
	// calm and flood are the lengths of the first two phases. The third ends when the leader no longer watches the
	// topic.
	calm, flood time.Duration
	// Each small producer sends one message a second while it is calm, and a batch of smallBatch messages with four
	// keys during the flood. Big producers run only during the flood, and send a batch of bigBatch messages with one
	// key every second.
	smallProducers, smallBatch, bigProducers, bigBatch int
	// window is the length of one point of the curve.
	window time.Duration
}

// offered returns the messages per second of the first two phases.
func (p *plan) offered() (calm, flood int) {
	return p.smallProducers, p.smallProducers*p.smallBatch + p.bigProducers*p.bigBatch
}

const (
	processes = 16
	// idempotentProducers is the number of small producers that use a producer ID and sequence.
	idempotentProducers = 8
	// leaderEvery is the leader's schedule. A wake-up starts it after wakeLatency, but no sooner than leaderRest after
	// the start of its last run.
	leaderEvery = time.Minute
	wakeLatency = 3 * time.Second
	leaderRest  = 10 * time.Second
	// maxLag is how far a producer may fall behind before its application blocks. The requests that it then skips do
	// not count as offered.
	maxLag = 5 * time.Second
)

// run is one flood.
type run struct {
	t          *testing.T
	plan       plan
	store      *limitedStore
	procs      []*system.System
	leaderProc *system.System
	wake       chan struct{}
	began      time.Time

	mu sync.Mutex // guards the fields below
	// rng draws the producers' backoff.
	rng *rand.Rand
	// acked is the number of acknowledged messages of each key.
	acked  map[uint32]uint32
	curve  []*window
	rounds []round
	missed int
	// slowest is the longest latency of a request.
	slowest time.Duration
}

// window is one point of the curve.
type window struct {
	at             time.Duration
	offered, acked int
	latencies      []time.Duration
	p50, p99       time.Duration
	segments       int
	throttles      int
}

// round is one run of the leader.
type round struct {
	at  time.Duration
	rep scale.Report
}

func newRun(t *testing.T, p plan) *run {
	r := &run{
		t: t, plan: p, store: newLimitedStore(t, p.limit, 1), wake: make(chan struct{}, 1), began: time.Now(),
		rng: rand.New(rand.NewPCG(2, 2)), acked: make(map[uint32]uint32), // #nosec G404 -- repeatable
	}
	bodies := memblob.New(t, time.Now, memblob.Options{})
	for i := range processes + 1 {
		r.procs = append(r.procs, system.New(system.Deps{
			Meta: r.store, Blob: bodies, IDs: newIDs(byte(i)), Background: backgroundRunner(t), Profile: system.Profile{}.WithoutGroupCommit(),
			Wake: func() {
				select {
				case r.wake <- struct{}{}:
				default:
				}
			},
		}))
	}
	r.leaderProc, r.procs = r.procs[processes], r.procs[:processes]
	defer func() { r.began = time.Now() }()
	if _, _, err := r.leaderProc.Topics.Create(t.Context(), topic, topics.Config{TargetMessages: p.target}); err != nil {
		t.Fatal(err)
	}
	return r
}

// execute runs all three phases.
func (r *run) execute() {
	ctx, stop := context.WithCancel(context.Background())
	var producers, background sync.WaitGroup
	done := make(chan struct{})
	calmEnd := r.began.Add(r.plan.calm)
	floodEnd := calmEnd.Add(r.plan.flood)
	for i := range r.plan.smallProducers {
		producers.Go(func() { r.produce(ctx, i, calmEnd, floodEnd) })
	}
	for i := range r.plan.bigProducers {
		producers.Go(func() { r.produce(ctx, r.plan.smallProducers+i, calmEnd, floodEnd) })
	}
	background.Go(func() { r.leader(ctx, done) })
	background.Go(func() { r.sample(done) })
	producers.Wait()
	const longest = 4 * time.Hour
	for end := time.Now().Add(longest); !r.isIdle() && time.Now().Before(end); {
		time.Sleep(r.plan.window)
	}
	close(done)
	background.Wait()
	stop()
}

// isIdle reports whether the leader's latest run was recent and found nothing to watch.
func (r *run) isIdle() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	last := r.rounds[len(r.rounds)-1]
	return last.rep.Watched == 0 && time.Since(r.began)-last.at < 2*leaderEvery
}

// leader runs the scaler every minute, and soon after each wake-up.
func (r *run) leader(ctx context.Context, done chan struct{}) {
	tick := time.NewTicker(leaderEvery)
	defer tick.Stop()
	last := time.Now()
	for {
		select {
		case <-done:
			return
		case <-tick.C:
		case <-r.wake:
			time.Sleep(max(wakeLatency, time.Until(last.Add(leaderRest))))
		}
		last = time.Now()
		rep, err := r.leaderProc.Scale.Run(ctx)
		if err != nil && !queue.Retryable(err) {
			r.t.Errorf("the leader: %v", err)
		}
		r.mu.Lock()
		r.rounds = append(r.rounds, round{time.Since(r.began), rep})
		r.mu.Unlock()
	}
}

// sample completes one window of the curve at a time, until done is closed.
func (r *run) sample(done chan struct{}) {
	throttles := 0
	for {
		select {
		case <-done:
			return
		case <-time.After(r.plan.window):
		}
		m, err := topics.New(topics.Deps{Meta: r.store.Store, IDs: queue.NewIDs(nil), Clock: time.Now}).Reload(context.Background(), topic)
		if err != nil {
			r.t.Error(err)
			return
		}
		now := r.store.Counts().Throttles
		r.mu.Lock()
		w := r.windowAt(time.Since(r.began) - time.Nanosecond)
		w.segments, w.throttles = len(m.Open), now-throttles
		slices.Sort(w.latencies)
		if n := len(w.latencies); n > 0 {
			w.p50, w.p99 = w.latencies[n/2], w.latencies[n*99/100]
		}
		w.latencies = nil
		r.mu.Unlock()
		throttles = now
	}
}

// windowAt returns the window that contains a time. The caller must hold r.mu.
func (r *run) windowAt(at time.Duration) *window {
	i := int(at / r.plan.window)
	for len(r.curve) <= i {
		r.curve = append(r.curve, &window{at: time.Duration(len(r.curve)+1) * r.plan.window})
	}
	return r.curve[i]
}

// produce runs one producer. It sends one request at a time, and measures latency from when each was due.
func (r *run) produce(ctx context.Context, id int, calmEnd, floodEnd time.Time) {
	const every = time.Second
	next := make(map[uint32]uint32)
	// Spread the producers of each kind evenly over the second.
	due := r.began.Add(time.Duration(id) * every / time.Duration(r.plan.smallProducers))
	if i := id - r.plan.smallProducers; i >= 0 {
		due = r.began.Add(r.plan.calm + time.Duration(i)*every/time.Duration(r.plan.bigProducers))
	}
	for sequence := uint64(1); due.Before(floodEnd); sequence++ {
		time.Sleep(time.Until(due))
		req := r.request(id, sequence, due.Before(calmEnd), next)
		r.mu.Lock()
		r.windowAt(due.Sub(r.began)).offered += len(req.Messages)
		r.mu.Unlock()
		r.send(ctx, id, req)
		r.recordAck(due, req)
		for due = due.Add(every); time.Since(due) > maxLag; due = due.Add(every) {
			r.mu.Lock()
			r.missed++
			r.mu.Unlock()
		}
	}
}

// request builds a producer's next request.
func (r *run) request(id int, sequence uint64, calm bool, next map[uint32]uint32) produce.Request {
	req := produce.Request{Topic: topic}
	n, keys, mark := r.plan.smallBatch, 4, byte(0)
	switch {
	case id >= r.plan.smallProducers:
		n, keys, mark = r.plan.bigBatch, 1, sequential
	case calm:
		n, keys = 1, 1
	}
	if id < idempotentProducers {
		req.Idempotency = produce.Idempotency{ProducerID: fmt.Sprintf("p%d", id), Sequence: sequence}
	}
	for i := range n {
		key := uint32(4*id + i%keys)
		next[key]++
		body := binary.BigEndian.AppendUint64(nil, uint64(key)<<40|uint64(next[key])<<8|uint64(mark))
		req.Messages = append(req.Messages, produce.Message{Key: fmt.Appendf(nil, "key %d", key), Body: body})
	}
	return req
}

// send retries a request until it succeeds, as a client does.
func (r *run) send(ctx context.Context, id int, req produce.Request) {
	all := req.Messages
	for attempt := 0; ; attempt++ {
		proc := r.procs[(id+attempt)%processes]
		result, err := proc.Produce.Produce(ctx, req)
		failed := req.Messages
		if err == nil {
			failed = nil
			for _, run := range result.Runs {
				if run.Err != nil {
					err = run.Err
					failed = append(failed, req.Messages[run.First:run.First+run.Count]...)
				}
			}
		}
		if err == nil {
			return
		}
		if !queue.Retryable(err) {
			r.t.Errorf("producer %d: %v", id, err)
			return
		}
		req.Messages = failed
		if req.Idempotency != (produce.Idempotency{}) {
			req.Messages = all
		}
		r.mu.Lock()
		pause := min(50*time.Millisecond<<min(attempt, 6), time.Second)/2 + time.Duration(r.rng.Int64N(int64(500*time.Millisecond)))
		r.mu.Unlock()
		time.Sleep(pause)
	}
}

// recordAck records the latency and the messages of an acknowledged request.
func (r *run) recordAck(due time.Time, req produce.Request) {
	r.mu.Lock()
	defer r.mu.Unlock()
	w := r.windowAt(time.Since(r.began))
	w.acked += len(req.Messages)
	w.latencies = append(w.latencies, time.Since(due))
	r.slowest = max(r.slowest, time.Since(due))
	for i := range req.Messages {
		body := binary.BigEndian.Uint64(req.Messages[i].Body)
		r.acked[uint32(body>>40)] = uint32(body >> 8)
	}
}
