// Package jobs runs a server's background work, which no request waits for. It promotes delayed messages, runs
// schedules, splits and merges segments, continues redrives, and runs the compactor.
//
// In a fleet, which is any number of processes on the same stores, the process that holds the leader's lease does this
// work for all.
//
// Invariants:
//   - Claims in any process promote as many due messages as they take, and each process promotes the rest
//     (delay.Service.PromoteRemaining). So consumers depend neither on this package's promotion nor on the leader.
//     Without them, only messages that nobody claims are promoted late.
//   - The leader only avoids duplicate work, and correctness does not depend on it. If two processes work at once, the
//     conditions of their writes keep them apart.
//   - Where store calls cost money, a process that does not lead makes one read per LeaseTTL, and keeps nothing in
//     memory.
//
// No process of a fleet sees the writes of the others, so its delay.DueTracker alone would miss entries. The leader
// therefore scans all topics every FleetScanInterval, like the scheduled function on AWS, and between scans promotes
// what it has found when that is due. On a topic that nobody claims from, a message is promoted at most
// FleetScanInterval late. If the leader is killed, up to twice LeaseTTL is added to that.
//
// Where reads are free, these intervals are seconds (timing.go), and each process promotes its own delayed messages on
// time. A stopping server passes those, and the events of its triggers, to the leader (handover.go).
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
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// promoteInterval is the interval at which due messages that no claim has promoted are promoted. Thanks to the
	// DueTracker this makes no store call while nothing is due.
	promoteInterval = time.Second
	// SingleScanInterval is the interval at which a single process scans all topics for entries that its DueTracker
	// does not know of, such as an entry whose write took effect after its outcome was reported as unknown.
	SingleScanInterval = 10 * time.Minute
	// FleetScanInterval is that interval for the leader of a fleet, which must also find what other processes wrote.
	FleetScanInterval = time.Minute
	// CompactInterval is the interval between compactor runs.
	CompactInterval = 2 * time.Minute
	// SweepInterval is the interval between sweeps for orphans and abandoned uploads.
	SweepInterval = time.Hour
	// RewindInterval is the interval at which the leader searches for schedules that another process's wrong clock has
	// moved too far ahead.
	RewindInterval = 10 * time.Minute
)

// Deps are the dependencies of a Worker. All are required except OnScale, ScaleRequests, Leases, Handover and FreeReads.
type Deps struct {
	Delay   *delay.Service
	Compact *compact.Service
	Redrive *redrive.Service
	Scale   *scale.Service
	// Schedules runs the topics' recurring messages.
	Schedules *schedule.Service
	// OnScale, if not nil, is called with the report of each run of Scale.
	OnScale func(scale.Report)
	// ScaleRequests receives a value when a producer in this process has put a rebalance request.
	ScaleRequests <-chan struct{}
	// DueTracker tracks when the delayed entries that this process has written are due.
	DueTracker *delay.DueTracker
	Leases     *lease.Keeper
	// Handover lets the leader continue the work of stopping servers.
	Handover *Handover
	// FreeReads makes a fleet poll its stores often, because that costs no money.
	FreeReads bool
	Logger    *slog.Logger
}

// Worker does the background work of one process.
type Worker struct {
	Deps
	timing timing
	// leading is set while this process does the background work for all.
	leading atomic.Bool
}

// New returns a Worker.
func New(d Deps) *Worker { return &Worker{Deps: d, timing: timingFor(&d)} }

// Leading reports whether this process does the background work for all.
func (w *Worker) Leading() bool { return w.leading.Load() }

// Run works until ctx ends. With Leases, the process is part of a fleet and does the shared work only while it leads.
// Without Leases, no other process may write to the stores.
func (w *Worker) Run(ctx context.Context) {
	var loops sync.WaitGroup
	loops.Go(func() { w.scaleOnRequest(ctx) })
	loops.Go(func() { w.Delay.PromoteRemaining(ctx) })
	loops.Go(func() { w.Redrive.Serve(ctx) })
	loops.Go(func() { w.scheduleLoop(ctx) })
	defer loops.Wait()
	if w.Leases == nil {
		w.work(ctx)
		return
	}
	w.runInFleet(ctx)
}

// work runs the leader's jobs until ctx ends.
func (w *Worker) work(ctx context.Context) {
	w.leading.Store(true)
	defer w.leading.Store(false)
	var loops sync.WaitGroup
	loops.Go(func() { w.promoteLoop(ctx) })
	loops.Go(func() { w.scanLoop(ctx) })
	loops.Go(func() { w.compactLoop(ctx) })
	if w.Handover != nil {
		loops.Go(func() { w.handoverLoop(ctx) })
	}
	if w.Compact.Disk != nil {
		loops.Go(func() { w.reclaimLoop(ctx) })
	}
	loops.Go(func() { w.scaleLoop(ctx) })
	loops.Wait()
}

// promoteLoop promotes the due messages of topics that nobody claims from.
func (w *Worker) promoteLoop(ctx context.Context) {
	promoteDue := w.Delay.PromoteDue
	if w.Leases != nil && w.FreeReads { // another process may have created the topic since the last scan
		promoteDue = w.Delay.PromoteDueByID
	}
	for sleep(ctx, promoteInterval) {
		if _, err := promoteDue(ctx, w.DueTracker); err != nil && ctx.Err() == nil {
			w.Logger.Warn("promote due messages", "error", err)
		}
	}
}

// scanLoop scans all topics periodically. It has its own loop so that a long scan delays no message that is known to be due.
func (w *Worker) scanLoop(ctx context.Context) {
	var nextScan time.Time
	for sleep(ctx, promoteInterval) {
		now := time.Now()
		if now.Before(nextScan) {
			continue
		}
		// A failed scan may have missed topics, so the next iteration repeats it.
		if _, err := w.Delay.Rescan(ctx, w.DueTracker); err == nil {
			nextScan = now.Add(w.timing.topicScanInterval(w.DueTracker.Topics(), time.Since(now)))
		} else if ctx.Err() == nil {
			w.Logger.Warn("promote due messages", "error", err)
		}
	}
}

// compactLoop runs the compactor and its sweeps, as the scheduled function does on AWS.
func (w *Worker) compactLoop(ctx context.Context) {
	var lastRepack, lastSweep time.Time
	for sleep(ctx, CompactInterval) {
		if _, err := w.Compact.Run(ctx); err != nil && ctx.Err() == nil {
			w.Logger.Warn("compact", "error", err)
		}
		if time.Since(lastRepack) >= compact.RepackInterval {
			if err := w.Compact.Repack(ctx); err != nil && ctx.Err() == nil {
				w.Logger.Warn("repack", "error", err)
			}
			lastRepack = time.Now()
		}
		if time.Since(lastSweep) < SweepInterval {
			continue
		}
		lastSweep = time.Now()
		if _, err := w.Compact.Sweep(ctx); err != nil && ctx.Err() == nil {
			w.Logger.Warn("sweep orphans and abandoned uploads", "error", err)
		}
	}
}

// reclaimLoop frees space early while a data folder is short of it. It has its own loop so that no long merge or sweep
// delays it.
func (w *Worker) reclaimLoop(ctx context.Context) {
	var lastWarning time.Time
	for sleep(ctx, compact.ReclaimInterval) {
		if err := w.Compact.Reclaim(ctx); err != nil && ctx.Err() == nil && time.Since(lastWarning) >= CompactInterval {
			w.Logger.Warn("free disk space", "error", err)
			lastWarning = time.Now()
		}
	}
}

const (
	// ScaleIdleInterval is the interval between two runs of Scale while no topic is watched for load.
	ScaleIdleInterval = time.Minute
	// ScaleBusyInterval is that interval while topics are watched.
	ScaleBusyInterval = 10 * time.Second
	// minRequestedScaleInterval is the minimum interval between two runs that producers request.
	minRequestedScaleInterval = 2 * time.Second
)

// scaleLoop periodically splits and merges segments according to their load.
func (w *Worker) scaleLoop(ctx context.Context) {
	wait := w.timing.firstScale
	for sleep(ctx, wait) {
		wait = w.timing.idleScale
		if w.runScale(ctx) > 0 {
			wait = ScaleBusyInterval
		}
	}
}

// scaleOnRequest runs Scale as soon as a producer in this process requests it. It need not be the leader, because Scale
// has its own lease.
func (w *Worker) scaleOnRequest(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-w.ScaleRequests:
		}
		w.runScale(ctx)
		if !sleep(ctx, minRequestedScaleInterval) {
			return
		}
	}
}

// runScale runs Scale once, and returns the number of watched topics.
func (w *Worker) runScale(ctx context.Context) int {
	report, err := w.Scale.Run(ctx)
	if report.Redrives > 0 {
		w.Redrive.Notify() // the process that started them may be gone
	}
	if w.OnScale != nil {
		w.OnScale(report)
	}
	if err != nil && ctx.Err() == nil {
		w.Logger.Warn("scale topics", "error", err)
	}
	return report.Watched
}

// scheduleLoop runs schedules when they are due. In between, only the leader makes store calls, for its periodic scan.
// A follower runs schedules only after it has put one, and only until the leader must have seen it.
func (w *Worker) scheduleLoop(ctx context.Context) {
	var next, lastReading queue.Millis
	var lastScan, lastRewind, added time.Time
	// Read the clock every second, because it may be adjusted and timers stop while a machine sleeps.
	for wait := time.Second; sleep(ctx, wait); {
		if at := w.Schedules.TakeAdded(); at != 0 {
			next, added = schedule.Earlier(next, at), time.Now()
		}
		leading := w.leading.Load()
		if !leading && time.Since(added) > 2*w.timing.scan {
			next, lastScan = 0, time.Time{} // a leader that returns after an outage scans at once
		}
		now := w.Schedules.Clock.Millis()
		if now < lastReading.Add(-queue.ClockSlack) {
			w.Logger.Warn("the clock was set back", "by", lastReading.Sub(now))
			lastScan, lastRewind = time.Time{}, time.Time{}
		}
		lastReading = now
		if next != 0 && next <= now || leading && time.Since(lastScan) >= w.timing.scan {
			next, lastScan = w.runSchedules(ctx), time.Now()
		}
		if leading && next != 0 && time.Since(lastRewind) >= RewindInterval {
			lastRewind = time.Now()
			if w.rewindSchedules(ctx) {
				next = now
			}
		}
		wait = time.Second
		if next != 0 {
			wait = min(wait, next.Sub(w.Schedules.Clock.Millis()))
		}
	}
}

// runSchedules runs the due schedules once, and returns when the next one is due.
func (w *Worker) runSchedules(ctx context.Context) queue.Millis {
	run, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	report, err := w.Schedules.Run(run)
	if err != nil && ctx.Err() == nil {
		w.Logger.Warn("run schedules", "error", err)
		return w.Schedules.Clock.Millis().Add(time.Second)
	}
	return report.Next
}

// rewindSchedules moves back the schedules that a wrong clock has put too far ahead, and reports whether it may have
// changed any.
func (w *Worker) rewindSchedules(ctx context.Context) bool {
	run, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	n, err := w.Schedules.Rewind(run)
	if n > 0 {
		w.Logger.Warn("moved back schedules whose next occurrence a wrong clock had put too far ahead", "schedules", n)
	}
	if err != nil && ctx.Err() == nil {
		w.Logger.Warn("check schedules for a wrong clock", "error", err)
	}
	return n > 0 || err != nil
}
