package cost

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/spillway-mq/spillway/internal/background"
	"github.com/spillway-mq/spillway/internal/background/maintenance"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/store/bucketowner"
	"github.com/spillway-mq/spillway/internal/store/lease"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// serverCacheBytes is the size of a server's cache, as in internal/server/fleet.
	serverCacheBytes = 64 << 20
	// maxCommitCalls and maxCommitBytes approximate the limits of a group commit. They only size a run: the engine
	// decides which requests share a commit.
	maxCommitCalls = 1000
	maxCommitBytes = 4 << 20
	// coalescedWorkRatio is how many coalesced calls take the simulation as much effort as one separate call.
	coalescedWorkRatio = 8
)

// commitCalls estimates how many produce calls share a commit.
func (w *Workload) commitCalls() int {
	if !w.Server || w.byReference() {
		return 1
	}
	a, callBytes := Assumed(), w.callMessages()*w.Size
	callsIn := func(seconds float64) float64 { return max(1, w.Rate/float64(w.callMessages())*seconds) }
	seconds := max(w.CommitInterval.Seconds(), 2*a.WriteMillis/1000)
	if callsIn(seconds)*float64(callBytes) > queue.InlinePayloadBytes {
		seconds = max(seconds, a.PutMillis/1000)
	}
	return min(int(callsIn(seconds)), maxCommitCalls, max(1, maxCommitBytes/callBytes), queue.MaxBatchRecords/w.callMessages())
}

// arrivals returns a function that yields the times between produce calls: a Poisson process with a fixed seed.
func (w *Workload) arrivals() func() time.Duration {
	random := rand.New(rand.NewPCG(1, 1)) // #nosec G404 -- a run must be reproducible
	return func() time.Duration { return time.Duration(random.ExpFloat64() * float64(w.gap())) }
}

// serveConcurrently sends produce calls at random times to one process, until each segment has filled the run's pages.
// There are always enough consumers: each subscription claims messages as soon as they are committed, and acknowledges
// them at once.
func (v *simulation) serveConcurrently(ctx context.Context) error {
	a, process := Assumed(), v.produce
	perRoll, _ := v.perRoll()
	parallelAppends := float64(queue.RollRefs * v.Segments / perRoll)
	s := &scheduler{now: &v.now, latest: make(map[any]*pacedBatch), storeTime: func() time.Duration {
		used := FunctionUsage{Meter: process.meter.Snapshot()}
		// A commit updates the heads of its segments at the same time.
		overlap := float64(used.Meter.Ops("append")) * (1 - 1/parallelAppends) * a.WriteMillis / 1000
		return time.Duration((a.seconds(&used) - overlap) * float64(time.Second)).Round(time.Microsecond)
	}}
	// claim starts a request for which the caller has subtracted expected messages from v.ready.
	claim := func(g, expected int, done func()) {
		var received int
		s.start(ctx, func(ctx context.Context) (err error) {
			received, err = v.receive(ctx, g)
			return err
		}, func() {
			v.ready[g] += expected - received
			done()
		})
	}
	if v.CommitInterval > 0 {
		// Woken long polls rarely find messages, but at a low rate it is their overlap with the ack that paces a cursor.
		awake := make([]int, v.Groups)
		v.onClaim = func(g int) {
			for ; awake[g] < consume.WakeFanOut; awake[g]++ {
				s.after(0, func() { claim(g, 0, func() { awake[g]-- }) })
			}
		}
	}
	committed := func() {
		v.messages += int64(v.callMessages())
		for g := range v.ready {
			v.ready[g] += v.callMessages()
			for v.ready[g] >= v.claimMessages() {
				v.ready[g] -= v.claimMessages()
				claim(g, v.claimMessages(), func() {})
			}
		}
	}

	appends, nextArrival := int64(v.commits()/perRoll*queue.RollRefs*v.Segments), v.arrivals()
	maxCalls := 3 * v.commits() * v.commitCalls() // bounds the backlog if calls arrive faster than they can be committed
	var arrive func(i int)
	arrive = func(i int) {
		if s.err != nil || i == maxCalls || process.meter.Snapshot().Ops("append") >= appends {
			return
		}
		s.err = v.compactOnSchedule(ctx)
		if s.err != nil {
			return
		}
		s.start(ctx, func(ctx context.Context) error { return errors.Join(ctx.Err(), v.send(ctx, i)) }, committed)
		s.after(nextArrival(), func() { arrive(i + 1) })
	}
	arrive(0)
	return s.run()
}

// backgroundPerSecond measures the store requests that a server makes regardless of its traffic, in dollars per second:
// those of its background tasks, and the reads with which long polls look for the messages of other processes.
func backgroundPerSecond(ctx context.Context, w Workload) (backgroundTasks, longPolls float64, _ error) {
	v := newSimulation(w)
	if err := v.prepare(ctx); err != nil {
		return 0, 0, err
	}
	f := v.produce
	leader, err := lease.New(f.meter.Meta(f.table), v.ids, v.clock).Acquire(ctx, background.LeaseName, background.LeaseTTL)
	if err != nil {
		return 0, 0, err
	}
	for _, job := range []struct {
		every time.Duration
		total *float64
		run   func(*function) error
	}{
		{background.RenewInterval, &backgroundTasks, func(*function) error { return leader.Commit(ctx, leader.Value()) }},
		{background.FleetInterval, &backgroundTasks, func(f *function) error {
			_, err := f.Maintenance.Run(ctx, maintenance.Options{CheckInterval: background.FleetInterval, NoAlarms: true})
			return err
		}},
		{bucketowner.MaintainInterval, &backgroundTasks, func(f *function) error { _, err := f.Gate.Maintain(ctx); return err }},
		{background.CompactInterval, &backgroundTasks, func(f *function) error { _, err := f.Compact.Run(ctx); return err }},
		{background.SweepInterval, &backgroundTasks, func(f *function) error { _, err := f.Compact.Sweep(ctx); return err }},
		{longPoll * time.Second / longPollReads * time.Duration(w.Segments), &longPolls, func(*function) error {
			for g := range w.Groups {
				if _, err := v.receive(ctx, g); err != nil {
					return err
				}
			}
			return nil
		}},
	} {
		usage, err := v.measure(f, job.every, idleWarmup, idleMeasured, job.run)
		if err != nil {
			return 0, 0, fmt.Errorf("background tasks: %w", err)
		}
		*job.total += usage.stores(w.Stack).Total / idleMeasured / job.every.Seconds()
	}
	return backgroundTasks, longPolls, nil
}
