// Package compact merges the small batches behind a segment's pages into large objects, and deletes objects that no ref
// reaches any more.
//
// Vocabulary: a group is the pages that one step changes; a run is what one ref owns of an object; a garbage record lists
// runs whose refs became unreachable; a change gives pages other refs, and has a note that is pending until all of them are
// replaced; to settle a change is to end it where it stopped; a reference keeps an object for refs that share it with its owners; a tombstone
// marks an object as deleted; the grace period is the time between the garbage record and the deletion.
//
// Invariants (docs/internals/decisions/0007 and 0031 have the reasons):
//   - Every record of an object has at most one owner. What is dropped was noted before or in the same transaction, so a
//     crash loses nothing: any later run continues from the records.
//   - A page is replaced only if it is still the one that was read, and while the note of its change is pending. Whoever takes
//     over a lease settles the changes of the last holder first, who changes nothing any more.
//   - An object is deleted a grace period after all its owners were dropped, if no reference is left. A new ref to
//     shared bytes is made only in a transaction that checks that an owner still exists.
//   - Refs are dropped in two ways: by a change, or with the garbage record in the same transaction (drops). Retention raises the start of the
//     segment before that.
//   - A payload record that would expire before its topic's retention age is moved to an object, or its messages are counted as
//     lost (docs/internals/decisions/0049).
//   - Merging moves bytes only: offsets, ids, times and headers do not change. Where compaction by key drops messages, refs without
//     bytes keep the offsets of the others (docs/internals/decisions/0033).
//
// Work is found by an index (meta.WorkPK): an idle system costs one query a run.
//
// Traps:
//   - A name that leads nowhere may still have bytes: what was deleted is readable by URL for a while. The sweep
//     follows removals as it follows names.
//   - Pages change, though what is at an offset does not. queue.PageTTL and the life of a URL must stay below
//     queue.GracePeriod together.
//
// Non-goals, for now: joining batches into one.
package compact

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/segment"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/lease"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	defaultTarget = 8 << 20
	defaultFile   = 128 << 20
	// maxPages is the number of pages that are read at once, or removed in one transaction.
	maxPages = 64
	// maxRuns bounds the runs of one garbage record.
	maxRuns = 1500
	// maxGroupBytes bounds the pages of a group, which keys and headers can make large.
	maxGroupBytes = 4 << 20
	// leaseTTL is how long a segment stays locked after its compactor crashed.
	leaseTTL = 2 * time.Minute
	// lastStep is about how long a step takes: no new one begins with less time left.
	lastStep = 10 * time.Second
	// lookLimit is the number of small records or objects listed at once; workLimit that of work records: a garbage record
	// may take 200 KB.
	lookLimit = 100
	workLimit = 16
	// tombstoneLife is how long a tombstone is kept.
	tombstoneLife = 7 * 24 * time.Hour
)

// Deps are what a Service stands on. Meta, Blob, Log, Lease, IDs, Clock and Logger are required.
type Deps struct {
	Meta meta.Store
	Blob blob.Store
	// Log reads the batches that are merged, each once: it should have a cache of its own that keeps nothing.
	Log    *segment.Log
	Lease  *lease.Keeper
	IDs    *queue.IDs
	Clock  queue.Clock
	Logger *slog.Logger
	// PaidRequests is as in system.Deps.
	PaidRequests bool
	// Payloads says whether the store deletes payload records by itself.
	Payloads record.PayloadExpiry
	// OnDrop hears what the retention of a topic has dropped, by reason, and how many of the messages subscriptions had not
	// finished, summed over them; it may be nil.
	OnDrop func(by map[record.DropReason]record.Dropped, unread uint64)
	// NewFileWriter begins a file of messages, written to w. A process without it leaves the topics that ask for files to others.
	NewFileWriter func(w io.Writer) FileWriter
	Tuning
}

// Service compacts. Safe for concurrent use; any number may work on the same stores.
type Service struct {
	Deps
}

// New makes a Service.
func New(d Deps) *Service {
	d.Tuning = d.defaults()
	return &Service{d}
}

// Report says what a run has done.
type Report struct {
	// Pages and Refs were replaced by NewPages, whose bytes lie in Objects new objects.
	Pages, NewPages, Refs, Objects int
	// Deleted objects and payload records.
	Deleted int
	// Removed topics, and ids of subscriptions, of which nothing is left.
	Removed int
	// Files were written for other programs.
	Files int
	// expires: there are messages that expire. keeps: the topic has a retention, which sees to them.
	expires, keeps bool
}

func (r *Report) add(o Report) {
	r.Pages += o.Pages
	r.NewPages += o.NewPages
	r.Refs += o.Refs
	r.Objects += o.Objects
	r.Deleted += o.Deleted
	r.Removed += o.Removed
	r.Files += o.Files
	r.expires, r.keeps = r.expires || o.expires, r.keeps || o.keeps
}

// Run processes the work that is due, until none is left or the time of ctx is about to run out; the next run continues. It
// goes on after a failure; the errors are joined.
func (s *Service) Run(ctx context.Context) (Report, error) {
	var total Report
	var errs []error
	due := s.horizon(s.Clock.Millis())
	p := &progress{compacted: make(map[queue.SegmentID]bool), visited: make(map[queue.TopicID]bool), damaged: make(map[string]bool)}
	for item, err := range meta.Items(ctx, s.Meta, meta.Range{PK: record.WorkPK(0), To: record.WorkSK(due+1, ""), Limit: workLimit}) {
		if err == nil && !s.goOn(ctx) {
			break
		}
		if err == nil {
			var r Report
			r, err = s.step(ctx, item, p)
			total.add(r)
		}
		if err != nil {
			errs = append(errs, err)
		}
	}
	return total, errors.Join(errs...)
}

// goOn reports whether there is time for one more step.
func (s *Service) goOn(ctx context.Context) bool {
	if ctx.Err() != nil {
		return false
	}
	end, ok := ctx.Deadline()
	return !ok || time.Until(end) > lastStep
}

// progress is what a run has done so far.
type progress struct {
	// compacted has the segments that were looked at, with false for those that have to be processed again.
	compacted map[queue.SegmentID]bool
	visited   map[queue.TopicID]bool
	// unsettled: the note of a change has to wait for the next run. It needs the object that lists what the change has dropped, and later
	// garbage may be that object. So all of it waits, too. For a list that is damaged, which may stay so, only garbage that names its
	// object does.
	unsettled bool
	damaged   map[string]bool
}

// waits reports whether garbage is left for the next run.
func (p *progress) waits(g *record.Garbage) bool {
	return p.unsettled || slices.ContainsFunc(g.Runs, func(r record.Run) bool { return p.damaged[r.Object] })
}

func (s *Service) step(ctx context.Context, item *meta.Item, p *progress) (Report, error) {
	switch r := item.Record.(type) {
	case *record.Work:
		done, known := p.compacted[r.Segment]
		var report Report
		if !known {
			var err error
			if report, done, err = s.segment(ctx, r); err != nil {
				return report, err
			}
			p.compacted[r.Segment] = done
		}
		if !done {
			return report, nil // another process holds the lease, or the time ran out: the record stays
		}
		if r.Topic != "" {
			written, done, err := s.files(ctx, r)
			if report.add(written); err != nil || !done {
				return report, err
			}
		}
		// A later roll puts a work record of its own.
		if !report.keeps && (report.expires || r.Due%fullMinute == 0) {
			expired, err := s.expire(ctx, r.Topic, r.Segment)
			if report.add(expired); err != nil {
				return report, err
			}
		}
		if r.Topic != "" && !p.visited[r.Topic] {
			for _, visit := range []func(context.Context, queue.TopicID) (Report, error){s.rolled, s.latest} {
				visited, err := visit(ctx, r.Topic)
				if report.add(visited); err != nil {
					return report, err
				}
			}
			p.visited[r.Topic] = true
		}
		_, err := s.Meta.Apply(ctx, meta.Delete{Key: r.Key(), Kind: r.Kind()})
		return report, err
	case *record.Garbage:
		if p.waits(r) {
			return Report{}, nil
		}
		n, err := s.collect(ctx, r, item.Version)
		if c := r.PageMove(); err != nil && c != nil {
			if queue.Is(err, queue.KindCorrupt) {
				p.damaged[c.Object] = true
			} else {
				p.unsettled, err = true, ignoreRefusal(err)
			}
		}
		return Report{Deleted: n}, err
	case *record.RetentionWork:
		return s.retain(ctx, r.Topic, r)
	case *record.Removal:
		n, err := s.remove(ctx, r, item.Version)
		return Report{Removed: n}, err
	}
	return Report{}, &queue.Error{
		Op: "compact", Subject: item.Record.Key().String(), Kind: queue.KindCorrupt,
		Message: "a record of another kind is in the work index",
	}
}
