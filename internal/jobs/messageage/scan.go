package messageage

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"math"
	"slices"

	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// scanPosition is the position of the scan over all backlogs.
type scanPosition struct {
	// after is the last topic that was scanned completely. In the next topic the scan continues with the subscription
	// sub, after its first skip segments.
	after, sub string
	skip       int
	// began is when the current scan began. lastComplete is when the last complete scan began, which saw everything
	// appended before that time. Both are 0 if there is no such scan.
	began, lastComplete queue.Millis
}

// run is the state of one call of Measure.
type run struct {
	*Service
	// opened are the topics that this run has opened. The value is nil if the topic is gone.
	opened map[string]*topics.Map
	// counted are the topics that have been charged to the scan's budget.
	counted map[string]bool
	// seen are the backlogs that this run has read.
	seen map[backlogKey]bool
	// incomplete is set if this run has forgotten an unsettled backlog, or left out topics.
	incomplete bool
	errs       []error
}

// maxErrors bounds the errors that a run returns. They usually have the same cause.
const maxErrors = 3

// addError records a failed read. Running out of time is no failure, and neither is a topic that was deleted meanwhile.
func (r *run) addError(err error) {
	if queue.Is(err, queue.KindCanceled) || queue.Is(err, queue.KindNotFound) {
		return
	}
	if err != nil && len(r.errs) < maxErrors {
		r.errs = append(r.errs, err)
	}
}

func (r *run) err() error { return errors.Join(r.errs...) }

// rereadUnsettled reads the unsettled backlogs again: first those whose messages have waited longest, then those whose
// messages are in flight or due for a later retry.
func (r *run) rereadUnsettled(ctx context.Context) {
	since := func(key backlogKey) queue.Millis { return cmp.Or(r.known[key].oldest, math.MaxInt64) }
	var open []backlogKey
	for key, st := range r.known {
		if st.open {
			open = append(open, key)
		}
	}
	slices.SortFunc(open, func(a, b backlogKey) int {
		return cmp.Or(cmp.Compare(since(a), since(b)), cmp.Compare(r.known[a].lastRun, r.known[b].lastRun),
			cmp.Compare(a.seg, b.seg), cmp.Compare(a.sub, b.sub))
	})
	for _, key := range open[:min(len(open), maxReads)] {
		if ctx.Err() != nil {
			return
		}
		st := r.known[key]
		m, err := r.openTopic(ctx, st.topic)
		if err != nil {
			r.addError(err)
			continue
		}
		var sub *record.Subscription
		var seg *record.Segment
		if m != nil {
			sub = m.Subscriptions[st.sub]
			if sub != nil {
				view, _, err := m.ViewFor(ctx, sub)
				if err != nil {
					r.addError(err)
					continue
				}
				seg = view.Segment(key.seg)
			}
		}
		if sub == nil || seg == nil || sub.ID != key.sub {
			delete(r.known, key) // deleted, or moved by a seek: the scan finds the current state
			continue
		}
		r.readBacklog(ctx, m, sub, seg)
	}
}

// advanceScan advances the scan within a budget of topics and backlogs. If it completes a scan that an earlier run
// began, it starts another, so that a run with enough budget reads every backlog.
func (r *run) advanceScan(ctx context.Context, budget int, now queue.Millis) {
	pos := &r.scan
	inProgress := pos.after != "" || pos.sub != "" || pos.skip != 0
	if !inProgress {
		pos.began = now
	}
	for budget > 0 {
		listed, more, err := r.listTopics(ctx, pos.after, min(budget, queue.MaxPageSize))
		if err != nil {
			r.addError(err)
			return
		}
		for i := range listed {
			if !listed[i].IsLink() && !r.scanTopic(ctx, listed[i].Name, &budget) {
				return
			}
			pos.after, pos.sub, pos.skip = listed[i].Name, "", 0
		}
		if more != "" {
			continue
		}
		pos.after, pos.lastComplete = "", pos.began
		if !inProgress {
			return
		}
		inProgress, pos.began = false, now
	}
}

// listTopics returns a page of the topics to scan, as Topics.List does.
func (r *run) listTopics(ctx context.Context, after string, limit int) (listed []*record.Name, more string, _ error) {
	var names []string
	var total int
	if r.Backlogged != nil && r.Meta == nil {
		names, total = r.Backlogged()
	}
	if total <= maxReads/2 { // a topic and its backlog each count as a read
		return r.Topics.List(ctx, "", after, limit)
	}
	r.incomplete = true
	for _, name := range names {
		if len(listed) == limit {
			return listed, listed[limit-1].Name, nil
		}
		if name > after {
			listed = append(listed, &record.Name{Name: name})
		}
	}
	return listed, "", nil
}

// scanTopic reads the backlogs of a topic from the scan's position, and reports whether it reached their end. It skips
// a topic that cannot be read, because the scan would otherwise never get past it.
func (r *run) scanTopic(ctx context.Context, name string, budget *int) bool {
	if *budget <= 0 || ctx.Err() != nil {
		return false
	}
	m, err := r.openTopic(ctx, name)
	r.addError(err)
	if m == nil {
		return true
	}
	if !r.counted[name] {
		r.counted[name] = true
		*budget-- // for opening it
	}
	for _, name := range slices.Sorted(maps.Keys(m.Subscriptions)) {
		if name < r.scan.sub {
			continue
		}
		if name != r.scan.sub {
			r.scan.sub, r.scan.skip = name, 0
		}
		view, sub, err := m.ViewFor(ctx, m.Subscriptions[name])
		if err != nil {
			r.addError(err)
			continue
		}
		for ; r.scan.skip < len(view.Segments); r.scan.skip++ {
			if *budget <= 0 || ctx.Err() != nil {
				return false
			}
			if r.readBacklog(ctx, m, sub, view.Segments[r.scan.skip]) {
				*budget--
			}
		}
	}
	return true
}

// openTopic opens a topic, at most once per run. It returns nil if the topic is gone.
func (r *run) openTopic(ctx context.Context, name string) (*topics.Map, error) {
	if m, ok := r.opened[name]; ok {
		return m, nil
	}
	m, err := r.Topics.Open(ctx, name)
	if err != nil && !queue.Is(err, queue.KindNotFound) {
		return nil, err
	}
	r.opened[name] = m
	return m, nil
}

// readBacklog reads a backlog, unless this run has already read it or it can no longer change. It reports whether it
// made a read.
func (r *run) readBacklog(ctx context.Context, m *topics.Map, sub *record.Subscription, seg *record.Segment) bool {
	key := backlogKey{sub.ID, seg.ID}
	st := r.known[key]
	if r.seen[key] || st != nil && st.ended {
		return false
	}
	r.seen[key] = true
	if st == nil {
		st = &backlogState{sub: sub.Name}
	}
	st.topic = m.Name // it may have been renamed
	b, err := r.Backlogs.Backlog(ctx, m, sub, seg, st.settled)
	switch {
	case queue.Is(err, queue.KindNotFound):
		delete(r.known, key) // the topic was deleted in the meantime
		return true
	case err != nil:
		r.addError(err)
		return true
	}
	if len(r.known) >= maxKnown {
		for _, other := range r.known {
			r.incomplete = r.incomplete || other.open
		}
		clear(r.known)
	}
	if seen := (observation{b, max(m.Topic.Modified, sub.Modified)}); seen != st.seen {
		st.seen, st.changed = seen, r.runs
	}
	st.open, st.settled, st.ended, st.oldest, st.lastRun = !b.Settled, 0, b.Settled && b.Sealed, b.Oldest, r.runs
	if b.Settled {
		st.settled = b.End
	}
	r.known[key] = st
	return true
}
