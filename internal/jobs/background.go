package jobs

import (
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/delay"
	"github.com/spillway-mq/spillway/internal/engine/redrive"
	"github.com/spillway-mq/spillway/internal/engine/schedule"
	"github.com/spillway-mq/spillway/internal/jobs/compact"
	"github.com/spillway-mq/spillway/internal/jobs/scale"
	"github.com/spillway-mq/spillway/internal/store/lease"
)

const (
	// backstopEvery is how often the delayed messages that no claim has promoted are promoted. By
	// the schedule that costs the stores nothing while nothing is due.
	backstopEvery = time.Second
	// SingleScanInterval is how often a process that is alone looks at all topics, for what its schedule does
	// not know of, such as an entry whose write ended after its caller was told that the outcome is
	// unknown.
	SingleScanInterval = 10 * time.Minute
	// FleetScanInterval is how often a leader does, for what others wrote, too.
	FleetScanInterval = time.Minute
	// compactEvery is how often the compactor looks for work; sweepEvery how often for uploads that
	// nobody has submitted.
	compactEvery = 2 * time.Minute
	sweepEvery   = time.Hour
)

// Deps are what a Worker stands on. All are required, except Led and Leases.
type Deps struct {
	Delay   *delay.Service
	Compact *compact.Service
	Redrive *redrive.Service
	Scale   *scale.Service
	// Schedules are those of topics.
	Schedules *schedule.Service
	// OnScale is told of each run of Scale; it may be nil.
	OnScale func(scale.Report)
	// ScaleRequests receives when a producer of this process has put a rebalance request.
	ScaleRequests <-chan struct{}
	// DelayTimer hears of all writes of the process (delay.DueTracker.Listener).
	DelayTimer *delay.DueTracker
	Leases     *lease.Keeper
	Logger     *slog.Logger
}

// Worker does the background work of one process.
type Worker struct {
	Deps
	// leads: this process does the work of all.
	leads atomic.Bool
}

// New makes a Worker.
func New(d Deps) *Worker { return &Worker{Deps: d} }

// Run works until ctx ends. With Leases it is one process of a fleet, and works only while it is the leader; without,
// no other process may write to the stores.
func (w *Worker) Run(ctx context.Context) {
	var woken sync.WaitGroup
	woken.Go(func() { w.whenWoken(ctx) })
	woken.Go(func() { w.Delay.PromoteRemaining(ctx) })
	woken.Go(func() { w.Redrive.Serve(ctx) })
	defer woken.Wait()
	if w.Leases == nil {
		woken.Go(func() { w.schedules(ctx, SingleScanInterval) })
		w.work(ctx, SingleScanInterval)
		return
	}
	woken.Go(func() { w.schedules(ctx, FleetScanInterval) })
	w.runInFleet(ctx)
}

// work does everything until ctx ends.
func (w *Worker) work(ctx context.Context, review time.Duration) {
	w.leads.Store(true)
	defer w.leads.Store(false)
	var all sync.WaitGroup
	all.Go(func() { w.backstop(ctx, review) })
	all.Go(func() { w.compact(ctx) })
	all.Go(func() { w.scale(ctx) })
	all.Wait()
}

// backstop promotes delayed messages that no claim has promoted, as nobody consumes their topics.
func (w *Worker) backstop(ctx context.Context, every time.Duration) {
	var review time.Time // when the next one is due
	for sleep(ctx, backstopEvery) {
		var err error
		if now := time.Now(); !now.Before(review) {
			// If one fails it may not have read all topics, so the next follows at once.
			if _, err = w.Delay.Rescan(ctx, w.DelayTimer); err == nil {
				review = now.Add(every)
			}
		} else {
			_, err = w.Delay.PromoteDue(ctx, w.DelayTimer)
		}
		if err != nil && ctx.Err() == nil {
			w.Logger.Warn("promote due messages", "error", err)
		}
	}
}

// compact keeps the object store in order, as the scheduled function does in AWS.
func (w *Worker) compact(ctx context.Context) {
	var swept time.Time
	for sleep(ctx, compactEvery) {
		if _, err := w.Compact.Run(ctx); err != nil && ctx.Err() == nil {
			w.Logger.Warn("compact", "error", err)
		}
		if time.Since(swept) < sweepEvery {
			continue
		}
		swept = time.Now()
		if _, err := w.Compact.Sweep(ctx); err != nil && ctx.Err() == nil {
			w.Logger.Warn("sweep abandoned uploads", "error", err)
		}
	}
}
