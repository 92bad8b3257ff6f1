package maintenance

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// A slow pass takes one step in each stepInterval. A step has minStep topics, or as many as let the pass end within PassTime.
	// The next pass begins no earlier than minPassInterval after the last one began.
	stepInterval    = 5 * time.Minute
	minStep         = 25
	minPassInterval = time.Hour
	// PassTime is the time within which the repair scan visits every topic.
	PassTime = 24 * time.Hour
	// A fast pass has the monitor check a quiet topic once in checkIntervalPerTopic for all of them, or in maxFastCheckInterval.
	checkIntervalPerTopic = 200 * time.Millisecond
	maxFastCheckInterval  = 5 * time.Minute
	// settleTime is how long after the scan has first found the index enabled a write without an entry may still take effect. It
	// covers the requests that were running during an upgrade, and the difference between the clocks of two leaders.
	settleTime = 90*time.Second + queue.ClockSlack
	// progressName names the scan's progress record.
	progressName = "topics"
)

// position is the stored state of the scan. Passes are fast until one has put all existing work into the index.
type position struct {
	// After is the last name that the pass has visited, or empty between two passes. Began is when the pass began.
	After string       `json:"after,omitempty"`
	Began queue.Millis `json:"began,omitempty"`
	// Visited counts the names up to After, and Total all names as of some time during a slow pass.
	Visited int `json:"visited,omitempty"`
	Total   int `json:"total,omitempty"`
	// IndexedSince is when the scan first found the index enabled, and Complete means that a whole pass has followed.
	IndexedSince queue.Millis `json:"indexed_since,omitempty"`
	Complete     bool         `json:"complete,omitempty"`
}

// scanState is the scan's position as this process has last read or reached it.
type scanState struct {
	position
	// again is when the next step is due.
	again queue.Millis
	// stored is the position in the store.
	stored position
}

// isComplete reports whether all work is in the index.
func (r *run) isComplete() bool { return r.Activity.Enabled() && r.scan.Complete }

// loadScan reads the scan's position if a step is due, because another process may have taken it.
func (r *run) loadScan(ctx context.Context) error {
	if r.began < r.scan.again {
		return nil
	}
	stored, again, err := readPosition(ctx, r.Meta, r.began)
	if err == nil && (stored != r.scan.stored || stored.Complete) {
		r.scan = scanState{position: stored, again: again, stored: stored}
	}
	return err
}

// readPosition returns the zero position if the record is missing or damaged, so that the scan starts over.
func readPosition(ctx context.Context, store meta.Store, now queue.Millis) (pos position, again queue.Millis, _ error) {
	p, _, err := meta.Fetch[*record.Progress](ctx, store, record.ProgressKey(progressName))
	switch {
	case queue.Is(err, queue.KindNotFound), queue.Is(err, queue.KindCorrupt):
		return position{}, 0, nil
	case err != nil:
		return position{}, 0, err
	case json.Unmarshal([]byte(p.After), &pos) != nil:
		return position{}, 0, nil //nolint:nilerr // as for a damaged record
	}
	pos.Began, pos.IndexedSince = min(pos.Began, now), min(pos.IndexedSince, now) // a wrong clock may have put times in the future
	if p.Again > now.Add(minPassInterval+queue.ClockSlack) {
		return pos, now, nil
	}
	return pos, p.Again, nil
}

// advanceScan takes the steps that are due: one of a slow pass, or as many of a fast pass as the budget allows.
func (r *run) advanceScan(ctx context.Context) error {
	for r.began >= r.scan.again {
		if !r.hasTime(ctx, 1) {
			r.report.Unfinished = true
			return nil
		}
		if err := r.step(ctx); err != nil {
			return fmt.Errorf("scan the topics: %w", err)
		}
	}
	return nil
}

// step visits the next topics, and stores the new position.
func (r *run) step(ctx context.Context) error {
	pos, slow := r.scan.position, r.isComplete()
	if r.Activity.Enabled() {
		pos.IndexedSince = cmp.Or(pos.IndexedSince, r.began)
	}
	var subjects []*subject
	if pos.After == "" {
		pos.Began, pos.Visited, pos.Total = r.began, 0, 0
		for id := range r.Tasks {
			subjects = append(subjects, r.subject(id))
		}
		slices.SortFunc(subjects, compareIDs)
	}
	size, err := r.stepSize(ctx, &pos)
	if err != nil {
		return err
	}
	names, more, err := r.listNames(ctx, pos.After, size)
	if err != nil {
		return err
	}
	r.bindLinks(ctx, names)
	for _, name := range names {
		if !name.IsLink() {
			subjects = append(subjects, r.scanned(name))
		}
	}
	rest := r.visitAll(ctx, slices.DeleteFunc(subjects, func(sub *subject) bool { return sub.visitedAt == r.began }), 1)
	if r.storeFailed {
		r.scan.again = r.began + 1 // the next run repeats the step
		return nil
	}
	for _, name := range names {
		if len(rest) > 0 && (name.Topic == rest[0].id || r.Tasks[rest[0].id] != nil) {
			more = true
			break
		}
		pos.After = name.Name
		pos.Visited++
	}

	again := r.scan.again
	switch {
	case more && slow && len(rest) == 0:
		again = r.began.Add(stepInterval)
	case !more:
		again = r.endPass(&pos)
	}
	return r.save(ctx, pos, again)
}

// stepSize returns how many names the next step takes. It counts the names at the start of a slow pass, and if they have grown.
func (r *run) stepSize(ctx context.Context, pos *position) (int, error) {
	if !r.isComplete() {
		return queue.MaxPageSize, nil
	}
	if pos.After != "" && pos.Visited >= pos.Total {
		pos.Total = pos.Visited
		for _, err := range meta.Items(ctx, r.Meta, meta.Range{PK: record.NamespacePK, From: meta.After(pos.After), IncludeDamaged: true}) {
			if err != nil {
				return 0, err
			}
			pos.Total++
		}
	}
	// Steps are taken by runs, which may come a minute late.
	const steps = int(PassTime / (stepInterval + time.Minute))
	return max(minStep, pos.Total/steps+1), nil
}

func (r *run) listNames(ctx context.Context, after string, n int) (names []*record.Name, more bool, _ error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	for len(names) < n {
		page, next, err := r.Topics.List(ctx, "", after, min(n-len(names), queue.MaxPageSize))
		names = append(names, page...)
		if err != nil || next == "" {
			return names, false, err
		}
		after = next
	}
	return names, true, nil
}

// bindLinks binds the links that an interrupted request or an older program has left following a name. A failure, such as a full disk, must
// not stop the scan: those links keep working, and the next pass or a rename binds them.
func (r *run) bindLinks(ctx context.Context, names []*record.Name) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	_ = r.Topics.BindLinks(ctx, names)
}

// scanned returns the subject of a listed topic, which the scan must assume to have changed.
func (r *run) scanned(name *record.Name) *subject {
	sub := r.subject(name.Topic)
	sub.name = name.Name
	interval := min(time.Duration(len(r.subjects))*checkIntervalPerTopic, maxFastCheckInterval).Truncate(time.Second)
	if r.began.Sub(sub.checkedAt) >= interval {
		sub.changedUntil = max(sub.changedUntil, r.began)
	}
	return sub
}

// endPass completes a pass, and returns when the next one is due.
func (r *run) endPass(pos *position) (again queue.Millis) {
	pos.Complete = r.Activity.Enabled() && (pos.Complete || pos.Visited == 0 || pos.Began >= pos.IndexedSince.Add(settleTime))
	again = pos.Began.Add(minPassInterval)
	if !pos.Complete {
		again = pos.Began.Add(stretch(r.ScanInterval, pos.Visited))
	}
	*pos = position{IndexedSince: pos.IndexedSince, Complete: pos.Complete}
	return max(again, r.began+1)
}

// save stores a position, unless a fast pass has ended where it began.
func (r *run) save(ctx context.Context, pos position, again queue.Millis) error {
	if pos != r.scan.stored || pos.Complete {
		encoded, _ := json.Marshal(pos) // strings and numbers cannot fail
		progress := &record.Progress{Name: progressName, After: string(encoded), Again: again}
		// A full disk must not stop the scan, which then continues from memory.
		if _, err := r.Meta.Apply(ctx, meta.Put{Record: progress, Version: meta.NewVersion(r.IDs)}); err == nil {
			r.scan.stored = pos
		} else if !queue.Is(err, queue.KindFull) {
			return err
		}
	}
	r.scan.position, r.scan.again = pos, again
	return nil
}
