// Package lossreport finds and reports the acknowledged messages that a failover of the database has lost.
//
// The new primary cannot know what it lacks. So each server keeps a journal of what it has acknowledged (journal.go),
// compares it with the new primary (compare.go), and stores what is missing, which every server then shows (problems.go).
//
// Invariants:
//   - A message that is reported is lost. The reverse does not hold: a server that stops loses its journal.
//   - A journal outlives its primary, but decides nothing except the report.
package lossreport

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/backoff"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/store/primary"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// checkInterval is how soon a comparison is repeated if it has failed, or if its journal has grown.
	checkInterval = time.Second
	// lateResponses is how long after a failover a request on the former primary may still succeed.
	lateResponses = queue.MaxCommitDelay + queue.CommitTimeout
	// reportLifetime is how long a loss is shown.
	reportLifetime = 24 * time.Hour
	// rangesPerReport keeps a record below meta.MaxRecordBytes.
	rangesPerReport = 200
)

// Stores are the stores on the current primary.
type Stores struct {
	Meta meta.Store
	Blob blob.Store
}

// Reporter belongs to one server, across all of its primaries. It is safe for concurrent use.
type Reporter struct {
	ids    *queue.IDs
	clock  queue.Clock
	logger *slog.Logger

	// running serializes Run, whose calls overlap in a failover. They may start in any order, so the wait must be cancellable.
	running chan struct{}

	mu sync.Mutex
	// journals are in the order of their primaries.
	journals []*Journal
	// found has this server's reports. It stores them again on each primary, because a failover can lose them too.
	found []*record.LossReport
	// stored has the reports of all servers, as of readAt.
	stored []*record.LossReport
	readAt queue.Millis
}

// New returns a Reporter.
func New(ids *queue.IDs, clock queue.Clock, logger *slog.Logger) *Reporter {
	return &Reporter{ids: ids, clock: clock, logger: logger, running: make(chan struct{}, 1)}
}

// NewJournal returns the journal for a primary that replaces all earlier ones.
func (r *Reporter) NewJournal(id primary.ID) *Journal {
	r.mu.Lock()
	defer r.mu.Unlock()
	j := newJournal(id)
	r.journals = append(r.journals, j)
	return j
}

// Run compares the journals that precede current with the stores, which are bound to the primary of current. It returns
// when those journals can no longer grow, or ctx ends.
func (r *Reporter) Run(ctx context.Context, current *Journal, stores Stores) {
	select {
	case r.running <- struct{}{}:
	case <-ctx.Done():
		return
	}
	defer func() { <-r.running }()
	r.mu.Lock()
	journals := slices.Clone(r.journals[:slices.Index(r.journals, current)+1])
	r.mu.Unlock()
	if len(journals) < 2 {
		return
	}
	former := journals[:len(journals)-1]
	for _, j := range former {
		j.checkAgain() // what survived one failover may be lost in the next
	}
	end, saved, failing := r.clock().Add(lateResponses), make(map[string]bool), false
	for {
		err := r.check(ctx, journals, stores)
		if err == nil {
			err = r.save(ctx, stores.Meta, saved)
		}
		if err == nil && r.clock().After(end) {
			break
		}
		if err != nil && !failing && ctx.Err() == nil {
			r.logger.Warn("cannot check yet whether the failover has lost messages", "error", err)
		}
		failing = err != nil
		if backoff.Sleep(ctx, checkInterval) != nil {
			return
		}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.journals = slices.Delete(r.journals, 0, len(former))
}

// check compares all journals but the last with the stores.
func (r *Reporter) check(ctx context.Context, journals []*Journal, stores Stores) error {
	for i, j := range journals[:len(journals)-1] {
		c := comparison{Stores: stores, former: j.primary, now: r.clock.Millis()}
		for _, later := range journals[i+1:] {
			c.later = append(c.later, later.primary)
		}
		segments, delayed := j.snapshot()
		err := c.checkSegments(ctx, segments)
		if err == nil {
			err = c.checkDelayed(ctx, delayed)
		}
		r.add(j.primary, c.lost)
		if err != nil {
			j.checkAgain()
			return err
		}
	}
	return nil
}

// add logs and keeps the ranges that this server has not reported yet.
func (r *Reporter) add(former primary.ID, lost []record.LostRange) {
	if len(lost) == 0 {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	now := r.clock.Millis()
	r.found = slices.DeleteFunc(r.found, func(report *record.LossReport) bool { return report.Expires <= now })
	known := mergeReports(r.found, now)
	lost = slices.DeleteFunc(lost, func(l record.LostRange) bool {
		k, ok := known[rangeKey{former.Started, l.Segment, l.Entry}]
		return ok && k.First <= l.First && l.End <= k.End
	})
	for i := range lost {
		l := &lost[i]
		r.logger.Error("the failover has lost acknowledged messages; send them again", "topic", l.Topic, "messages", uint64(l.End-l.First),
			"ids", l.IDs(), "sent_from", l.Since.String(), "sent_until", l.Until.String())
	}
	for ranges := range slices.Chunk(lost, rangesPerReport) {
		r.found = append(r.found, &record.LossReport{
			ID: r.ids.ID(), Primary: former.Started, Found: now, Expires: now.Add(reportLifetime), Ranges: ranges,
		})
	}
}

// save stores the reports that are not in saved, and adds them to it.
func (r *Reporter) save(ctx context.Context, store meta.Store, saved map[string]bool) error {
	r.mu.Lock()
	unsaved := slices.DeleteFunc(slices.Clone(r.found), func(report *record.LossReport) bool { return saved[report.ID] })
	r.mu.Unlock()
	for _, report := range unsaved {
		if _, err := store.Apply(ctx, meta.Put{Record: report, If: meta.Any(), Version: meta.NewVersion(r.ids)}); err != nil {
			return err
		}
		saved[report.ID] = true
	}
	return nil
}
