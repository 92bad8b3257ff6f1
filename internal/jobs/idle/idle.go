// Package idle lets a leader that runs once a minute skip its pass over all topics while the deployment has no work. A
// skipped tick reads one record, the activity marker, and writes nothing. See docs/internals/decisions/0060.
//
// Invariants:
//   - Ticks are skipped only after a complete pass that found no work, and that began after every write which the marker
//     covers. All state is in memory, so a new process starts with a pass.
//   - New work either changes the marker before it is written (messageage.ActivityListener), or becomes due at a time
//     that the last pass has found.
//   - Delayed messages are the exception, because producers store them without the marker. So a skipped tick also queries
//     the delayed index of each topic that currently expects such messages.
//   - Dead letters that wait for an operator are no work. Claims do not change the marker, so a skipped tick also reads
//     the cursor of each backlog of them.
//   - A pass runs at least every MaxSkip. It finds the work of writers that did not change the marker.
package idle

import (
	"context"
	"sync"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/delay"
	"github.com/spillway-mq/spillway/internal/engine/schedule"
	"github.com/spillway-mq/spillway/internal/jobs/judge"
	"github.com/spillway-mq/spillway/internal/jobs/messageage"
	"github.com/spillway-mq/spillway/internal/jobs/scale"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// MaxSkip is the longest time between two passes.
	MaxSkip = judge.Lookahead
	// firstSkip replaces MaxSkip when a process is new. It may have been started by a stack update, during which functions
	// of an earlier release change topics without writing the marker.
	firstSkip = 5 * time.Minute
	// lookahead is how long before a delayed message is due the passes resume, so that its trigger is woken in time.
	lookahead = 2 * time.Minute
)

// Findings are the results of the steps of one pass.
type Findings struct {
	// Marker is the activity marker as it was last read before the pass. Tick sets it.
	Marker messageage.Marker

	Scale     scale.Report
	Schedules schedule.Report
	Ages      messageage.Report
	Judged    judge.Report
	Delayed   delay.Scan
	// Interrupted is set if a step ran out of time.
	Interrupted bool
}

// hasWork reports whether the next tick has something to continue or to watch.
func (f *Findings) hasWork() bool {
	return f.Interrupted || f.Scale.Requests > 0 || f.Scale.Redrives > 0 || f.settledAt() == 0 || f.Judged.Pending || f.Delayed.PendingSteps
}

// settledAt is messageage.Report.SettledAt, but ignores dormant dead letters.
func (f *Findings) settledAt() queue.Millis {
	if f.Judged.OnlyDormant {
		return f.Ages.ScannedAt
	}
	return f.Ages.SettledAt
}

// Deps are the dependencies of a Detector.
type Deps struct {
	// Meta holds the activity marker. If it is nil, because the processes write no marker, no tick is skipped.
	Meta       meta.Store
	Delay      *delay.Service
	MessageAge *messageage.Service
	Clock      queue.Clock
}

// Detector decides which ticks need a pass. It is safe for concurrent use, and serializes the ticks.
type Detector struct {
	Deps

	mu sync.Mutex // guards the fields below, and is held for a whole tick
	// marker is the marker as last read, and changed is when it was found to differ from the one before, or 0.
	marker  messageage.Marker
	changed queue.Millis
	// started is the time of the first read of the marker.
	started queue.Millis
	// quiet is nil unless the last pass found the deployment idle.
	quiet *quietPeriod
}

// quietPeriod is a time in which no work becomes due, unless the marker changes or a delayed message is stored.
type quietPeriod struct {
	from, until queue.Millis
	delayed     []delay.Index
}

// New returns a Detector.
func New(d Deps) *Detector { return &Detector{Deps: d} }

// Tick calls pass unless the deployment is idle, and returns its error. pass must fill in the findings. If a read fails,
// the deployment does not count as idle.
func (d *Detector) Tick(ctx context.Context, pass func(*Findings) error) (skipped bool, _ error) {
	var found Findings
	if d.Meta == nil {
		return false, pass(&found)
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	now := d.Clock.Millis()
	unchanged := d.readMarker(ctx, now)
	if unchanged && d.stillQuiet(ctx, now) {
		return true, nil
	}
	d.endQuiet()
	found.Marker = d.marker
	err := pass(&found)
	if err == nil && unchanged && !found.hasWork() && !d.mayHaveMissedWrites(min(now, found.settledAt()), now) {
		d.quiet = d.quietAfter(&found, now)
	}
	return false, err
}

// Wake makes the next tick run a pass.
func (d *Detector) Wake() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.endQuiet()
}

func (d *Detector) endQuiet() {
	if d.quiet != nil {
		d.quiet = nil
		d.MessageAge.Rescan() // on its own it would hardly scan while the marker is old
	}
}

// readMarker reads the marker, and reports false if that fails or the marker has changed since the last read.
func (d *Detector) readMarker(ctx context.Context, now queue.Millis) bool {
	ctx, cancel := context.WithTimeout(ctx, queue.CommitTimeout) // leaves time for the pass if the read hangs
	defer cancel()
	marker, err := messageage.ReadMarker(ctx, d.Meta)
	switch {
	case err != nil:
		return false
	case d.started == 0:
		d.marker, d.started = marker, now
	case marker != d.marker:
		d.marker, d.changed = marker, now
		return false
	}
	return true
}

// stillQuiet reports whether now is in a quiet period, no delayed message is about to become due, and no dead letter was claimed.
func (d *Detector) stillQuiet(ctx context.Context, now queue.Millis) bool {
	if d.quiet == nil || now < d.quiet.from || now >= d.quiet.until {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, queue.CommitTimeout)
	defer cancel()
	due, err := d.Delay.AnyDue(ctx, d.quiet.delayed, now.Add(lookahead))
	if err != nil || due {
		return false
	}
	claimed, err := d.MessageAge.AnyClaimed(ctx)
	return err == nil && !claimed
}

// mayHaveMissedWrites reports whether writes that the marker covers may have come after a pass that began at the given
// time. The time of the last change is checked as well, because the marker's own time comes from another clock.
func (d *Detector) mayHaveMissedWrites(began, now queue.Millis) bool {
	return d.marker.ActiveAfter(began, now) || messageage.Marker{At: d.changed}.ActiveAfter(now, now)
}

// quietAfter returns the quiet period that follows a pass without work.
func (d *Detector) quietAfter(found *Findings, now queue.Millis) *quietPeriod {
	until := now.Add(MaxSkip)
	if recheck := d.started.Add(firstSkip); now < recheck {
		until = min(until, recheck)
	}
	if next := found.Schedules.Next; next != 0 {
		until = min(until, next)
	}
	if next := found.Delayed.Next; next != 0 {
		until = min(until, next.Add(-lookahead))
	}
	return &quietPeriod{from: now, until: until, delayed: found.Delayed.Expecting}
}
