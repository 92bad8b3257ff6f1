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

// walk is the position of the walk over all places.
type walk struct {
	// after is the last topic that is complete. Of the next one the subscriptions before sub are, and of sub skip segments.
	after, sub string
	skip       int
	// began is when the current walk began, ended when the last complete one had begun: that one saw all
	// that was appended before. 0 for none.
	began, ended queue.Millis
}

// run is one run of a Service.
type run struct {
	*Service
	// opened are the topics that this run has read; nil for one that is gone.
	opened map[string]*topics.Map
	// counted are the topics that have counted as a place of the walk.
	counted map[string]bool
	// seen are the places that this run has read.
	seen map[place]bool
	errs []error
}

// maxErrors bounds the errors of a run: mostly all have the same reason.
const maxErrors = 3

func (r *run) note(err error) {
	if err != nil && len(r.errs) < maxErrors {
		r.errs = append(r.errs, err)
	}
}

func (r *run) err() error { return errors.Join(r.errs...) }

// again reads the places that are not settled: first those that wait longest, then those whose
// messages are in flight or to be retried later.
func (r *run) again(ctx context.Context) {
	since := func(p place) queue.Millis { return cmp.Or(r.known[p].oldest, math.MaxInt64) }
	var open []place
	for p, st := range r.known {
		if st.open {
			open = append(open, p)
		}
	}
	slices.SortFunc(open, func(a, b place) int {
		return cmp.Or(cmp.Compare(since(a), since(b)), cmp.Compare(r.known[a].looked, r.known[b].looked),
			cmp.Compare(a.seg, b.seg), cmp.Compare(a.sub, b.sub))
	})
	for _, p := range open[:min(len(open), maxLooks)] {
		if ctx.Err() != nil {
			return
		}
		st := r.known[p]
		m, err := r.topic(ctx, st.topic)
		if err != nil {
			r.note(err)
			continue
		}
		var sub *record.Subscription
		var seg *record.Segment
		if m != nil {
			if sub = m.Subscriptions[st.sub]; sub != nil {
				view, _, err := m.ViewFor(ctx, sub)
				if err != nil {
					r.note(err)
					continue
				}
				seg = view.Segment(p.seg)
			}
		}
		if sub == nil || seg == nil || sub.ID != p.sub {
			delete(r.known, p) // gone, or moved by a seek: the walk finds what there is now
			continue
		}
		r.look(ctx, m, sub, seg)
	}
}

// goOn continues the walk by up to looks places. At the end of a walk that an earlier run began it begins another, so
// that a run with enough looks reads all places.
func (r *run) goOn(ctx context.Context, looks int, now queue.Millis) {
	w := &r.walk
	underWay := w.after != "" || w.sub != "" || w.skip != 0
	if !underWay {
		w.began = now
	}
	for looks > 0 {
		listed, more, err := r.Topics.List(ctx, "", w.after, min(looks, queue.MaxPageSize))
		if err != nil {
			r.note(err)
			return
		}
		for i := range listed {
			if !listed[i].IsLink() && !r.walkTopic(ctx, listed[i].Name, &looks) {
				return
			}
			w.after, w.sub, w.skip = listed[i].Name, "", 0
		}
		if more != "" {
			continue
		}
		w.after, w.ended = "", w.began
		if !underWay {
			return
		}
		underWay, w.began = false, now
	}
}

// walkTopic reads the places of a topic from walk.skip on; false if it did not come to their end. A
// topic that cannot be read is skipped, or the walk would never get past it.
func (r *run) walkTopic(ctx context.Context, name string, looks *int) bool {
	if *looks <= 0 || ctx.Err() != nil {
		return false
	}
	m, err := r.topic(ctx, name)
	if r.note(err); m == nil {
		return true
	}
	if !r.counted[name] {
		r.counted[name] = true
		*looks-- // for opening it
	}
	for _, name := range slices.Sorted(maps.Keys(m.Subscriptions)) {
		if name < r.walk.sub {
			continue
		}
		if name != r.walk.sub {
			r.walk.sub, r.walk.skip = name, 0
		}
		view, sub, err := m.ViewFor(ctx, m.Subscriptions[name])
		if err != nil {
			r.note(err)
			continue
		}
		for ; r.walk.skip < len(view.Segments); r.walk.skip++ {
			if *looks <= 0 || ctx.Err() != nil {
				return false
			}
			if r.look(ctx, m, sub, view.Segments[r.walk.skip]) {
				*looks--
			}
		}
	}
	return true
}

// topic opens a topic once a run; nil if it is gone.
func (r *run) topic(ctx context.Context, name string) (*topics.Map, error) {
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

// look reads a place, unless this run has read it or nothing can have changed; true if it did.
func (r *run) look(ctx context.Context, m *topics.Map, sub *record.Subscription, seg *record.Segment) bool {
	p := place{sub.ID, seg.ID}
	st := r.known[p]
	if r.seen[p] || st != nil && st.ended {
		return false
	}
	r.seen[p] = true
	if st == nil {
		st = &state{sub: sub.Name}
	}
	st.topic = m.Name // it may have been renamed
	b, err := r.Backlogs.Backlog(ctx, m, sub, seg, st.settled)
	switch {
	case queue.Is(err, queue.KindNotFound):
		delete(r.known, p) // the topic was deleted in the meantime
		return true
	case err != nil:
		r.note(err)
		return true
	}
	if len(r.known) >= maxKnown {
		clear(r.known)
	}
	st.open, st.settled, st.ended, st.oldest, st.looked = !b.Settled, 0, b.Settled && b.Sealed, b.Oldest, r.runs
	if b.Settled {
		st.settled = b.End
	}
	r.known[p] = st
	return true
}
