package compact

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// maxCandidates bounds the candidates of one trace.
	maxCandidates = 20_000
	// orphanAge is how old something is before it can be an orphan: no commit is tried that long after its bytes were
	// put, and no garbage record is that much older than the trace.
	orphanAge = 2 * queue.GracePeriod
	// fullEvery is how often everything is checked, and not only what is new since the last sweep: this finds what
	// a writer put under an old time.
	fullEvery = 7 * 24 * time.Hour
	// maxListTime bounds the listing of one step, after which the position is saved. A listing that crosses delete markers can
	// take hours without finding a candidate.
	maxListTime = 30 * time.Second
)

// orphanWalk is how far the sweep for orphans is. Each payload record, object and referenced upload is checked once, when
// its time is in [since, until). (Uploads are checked later by UploadAge, the time that they have to be submitted.)
type orphanWalk struct {
	since, until queue.Millis
	// full is when everything was checked last.
	full queue.Millis
	// phase is the number of a shard of payload records, or one of those below; after is where in it to continue.
	phase int
	after string
}

const (
	phaseBatches = record.PayloadShards + iota
	phaseUploads
	phaseDone // between two sweeps
)

func (w *orphanWalk) String() string {
	return fmt.Sprintf("%d/%d/%d/%d/%s", w.since, w.until, w.full, w.phase, w.after)
}

// begin reads how far the last step came, or begins a new sweep.
func (w *orphanWalk) begin(from string, now queue.Millis) {
	w.phase = phaseDone
	parts := strings.SplitN(from, "/", 5)
	if len(parts) == 5 {
		if _, err := fmt.Sscan(strings.Join(parts[:4], " "), &w.since, &w.until, &w.full, &w.phase); err != nil {
			*w = orphanWalk{phase: phaseDone}
		} else {
			w.after = parts[4]
		}
	}
	if w.phase != phaseDone {
		return
	}
	w.since, w.until, w.phase, w.after = w.until, now.Add(-orphanAge), 0, ""
	if now.Sub(w.full) >= fullEvery {
		w.since, w.full = 0, now
	}
}

// orphanStep checks as many candidates as one trace looks for.
func (s *Service) orphanStep(ctx context.Context, p *record.Progress) (int, bool, error) {
	var w orphanWalk
	w.begin(p.After, s.Clock.Millis())
	t := &trace{Service: s, left: make(map[object]candidate), topics: make(map[queue.TopicID]bool)}
	listTime := maxListTime
	if end, ok := ctx.Deadline(); ok {
		listTime = min(listTime, (time.Until(end)-lastStep)/2) // the trace needs the other half
	}
	listUntil := s.Clock.Millis().Add(listTime)
	for w.phase < phaseDone && len(t.left) < maxCandidates {
		next, err := s.candidates(ctx, &w, t)
		if err != nil {
			return 0, false, err
		}
		if w.after = next; next == "" {
			w.phase++
		}
		if s.Clock.Millis() >= listUntil {
			break
		}
	}
	n := 0
	if len(t.left) > 0 {
		if err := t.all(ctx); err != nil {
			return 0, false, err
		}
		var err error
		if n, err = t.judge(ctx); err != nil {
			return n, false, err
		}
	}
	p.After = w.String()
	return n, w.phase < phaseDone, nil
}

func outOfTime() error {
	return &queue.Error{Op: "look for orphans", Kind: queue.KindCanceled, Message: "the time ran out; the next run goes on"}
}

// candidates lists one page of candidates; next is "" at the end of the phase.
func (s *Service) candidates(ctx context.Context, w *orphanWalk, t *trace) (next string, err error) {
	if w.phase < phaseBatches {
		q := record.PayloadsOf(w.phase, w.since, w.until, meta.MaxQueryLimit)
		if s.Payloads.Disabled && w.since == 0 {
			q.To = "" // a full sweep includes the records that earlier versions wrote with an expiry
		}
		if w.after != "" {
			q.From = meta.After(w.after)
		}
		page, err := s.Meta.Query(ctx, q)
		if err != nil {
			return "", err
		}
		for _, item := range page.Items {
			next = item.Record.Key().SK
			if at, ok := s.Payloads.OrphanTime(next); ok && at < w.until {
				written, _ := record.PayloadTime(next) // 0 if the ID has an expiry: then the trace reads all pages
				t.add(object{next, true}, written)
			}
		}
		if !page.More {
			next = ""
		}
		return next, nil
	}
	prefix, wait := blob.PrefixBatches, time.Duration(0)
	if w.phase == phaseUploads {
		prefix, wait = blob.PrefixUploads, s.UploadAge
	}
	page, err := s.Blob.List(ctx, prefix, w.after, queue.MaxPageSize)
	if err != nil {
		return "", err
	}
	for _, info := range page.Objects {
		if at := queue.MillisOf(info.Modified); at.Add(wait) >= w.since && at.Add(wait) < w.until {
			t.add(object{key: info.Key}, at)
		}
	}
	return page.Next(), nil
}

// judge deletes the candidates that nobody owns. Of the others it releases the records that have no owner: a call that
// crashed between two segments leaves an object with fewer owners than its refs say.
func (t *trace) judge(ctx context.Context) (deleted int, err error) {
	var orphans []object
	var missing []record.Run
	for _, o := range slices.SortedFunc(maps.Keys(t.left), object.compare) {
		c := t.left[o]
		if c.complete() && !o.upload() {
			continue // and most are
		}
		u, err := t.usage(ctx, o)
		if err != nil {
			return 0, err
		}
		for _, r := range u.releases {
			c.add(&r.Run)
		}
		switch {
		case o.upload() && len(u.references) == 0: // the sweep for uploads checks each only once
			orphans = append(orphans, o)
		case o.upload():
			old := t.Clock.Millis().Add(-orphanAge)
			for _, id := range slices.Sorted(maps.Keys(u.references)) {
				if ref := u.references[id]; ref.Created < old {
					missing = append(missing, c.missing(o, id, ref.Total)...)
				}
			}
		case c[""] == nil && len(u.references) == 0:
			orphans = append(orphans, o)
		default:
			missing = append(missing, c.missing(o, "", 0)...)
		}
	}
	for runs := range slices.Chunk(missing, maxRuns) {
		if _, err := t.Meta.Apply(ctx, record.PutGarbage(t.Clock.Millis(), t.IDs, runs...)); err != nil {
			return 0, err
		}
	}
	return t.discard(ctx, orphans)
}

// candidate is what is known to be owned of an object that may be an orphan: by reference, "" for none.
type candidate map[string]*account

type account struct {
	total uint32
	// unknown: a ref does not say what it owns.
	unknown bool
	// runs are the records that have owners, by the position of their batch.
	runs map[int64][]record.OffsetRange
}

// add notes a run that has an owner, or had one that released it.
func (c candidate) add(r *record.Run) {
	a := c[r.Reference]
	if a == nil {
		a = &account{runs: make(map[int64][]record.OffsetRange)}
		c[r.Reference] = a
	}
	a.total = max(a.total, r.Total)
	a.unknown = a.unknown || r.Total == 0
	first := queue.Offset(r.First)
	a.runs[r.Pos] = record.JoinRanges(append(a.runs[r.Pos], record.OffsetRange{Lo: first, Hi: first + queue.Offset(r.Count)}))
}

func (a *account) count() (n uint32) {
	for _, ranges := range a.runs {
		for _, r := range ranges {
			n += uint32(r.Len())
		}
	}
	return n
}

// complete reports whether all owners that a candidate should have are known.
func (c candidate) complete() bool {
	a := c[""]
	return a != nil && (a.unknown || a.count() >= a.total)
}

// missingPos is the position of runs that stand for records whose owners were never made.
const missingPos = -1

// missing gives a run for the records that should have owners under a reference and have none. total is what the reference
// says, 0 if only the refs do.
func (c candidate) missing(o object, reference string, total uint32) []record.Run {
	a := c[reference]
	if a == nil {
		a = &account{}
	}
	total = max(total, a.total)
	if a.unknown || a.count() >= total {
		return nil
	}
	first := uint32(0)
	for _, r := range a.runs[missingPos] {
		first = max(first, uint32(r.Hi))
	}
	return []record.Run{{Object: o.key, Inline: o.inline, Reference: reference, Pos: missingPos, First: first, Count: total - a.count(), Total: total}}
}
