package lookup

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/core/longpoll"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file has the request's side of a wait. It looks up only the jobs that its subscription's watcher reports.

const (
	// lookupsPerRead is the number of jobs whose records are prefetched together. Neighbours need about three keys each, so that takes two calls.
	lookupsPerRead = 60
	// firstQuietTime is how long scans leave a job out after its first false alarm. It doubles up to maxScanInterval.
	firstQuietTime = 10 * time.Millisecond
)

// WaitRequest names jobs of one subscription. Request.ID is not used.
type WaitRequest struct {
	Request
	IDs []string
	// Waited, unless nil, is how long the caller has waited for the most recent of the jobs. Pace then applies.
	Waited *time.Duration
}

// Ended is a job that is no longer pending, or an ID that cannot be looked up.
type Ended struct {
	ID string
	Outcome
	// Err concerns only this ID: it is malformed or unknown, or the job's data is damaged.
	Err error
}

// Wait waits until one of the jobs has ended, and then calls add for each that has, until add returns false. It returns how long the
// caller should pause before it asks for the others again. After an error, the caller must discard what it has added.
//
// Errors: those of Get, except for those of Ended.Err.
func (s *Service) Wait(ctx context.Context, req WaitRequest, add func(Ended) bool) (pause time.Duration, _ error) {
	r, err := s.newRequest(req.Request)
	if err != nil {
		return 0, err
	}
	if len(req.IDs) == 0 || len(req.IDs) > queue.MaxWaitIDs {
		return 0, queue.Invalid("ids", queue.MaxWaitIDs, "must have 1 to %d IDs, separated by commas, not %d", queue.MaxWaitIDs, len(req.IDs))
	}
	hold, waited := req.Wait, time.Duration(0)
	if req.Waited != nil {
		waited = *req.Waited
		hold, pause = Pace(waited, s.PaidWaits)
		hold = min(hold, req.Wait)
	}
	var jobs []*query
	for _, id := range slices.Compact(slices.Sorted(slices.Values(req.IDs))) {
		q, err := r.newQuery(id)
		if err == nil {
			jobs = append(jobs, q)
			continue
		}
		hold = 0
		if !add(Ended{ID: id, Err: err}) {
			return 0, nil
		}
	}
	err = r.await(ctx, jobs, hold, waited, func(e Ended) bool {
		hasRoom := add(e)
		if !hasRoom {
			pause = 0
		}
		return hasRoom
	})
	select {
	case <-s.Hub.Closed(): // a stopping server holds no request, so its client must not ask again at once
		pause = max(pause, firstPause)
	default:
	}
	return pause, err
}

// await returns once it has added a job, or a scan after the time of hold has found none.
func (r *request) await(ctx context.Context, jobs []*query, hold, waited time.Duration, add func(Ended) bool) error {
	timer := longpoll.NewTimer(ctx, r.Clock, r.Hub, hold)
	since := r.Clock().Add(-waited)
	if r.open(ctx, r.Catalog.OpenSubscription) != nil { // the cache may be outdated
		r.topic = nil
		if err := r.open(ctx, r.Views.ReloadSubscription); err != nil {
			return err
		}
	}
	added := false
	for first := true; ; first = false {
		w := r.watch(jobs, since, added || timer.Expired())
		if err := w.wait(ctx, &timer); err != nil || len(w.changed) == 0 {
			return r.hideScanError(err)
		}
		if first && w.pendingIn == "" { // the cached name may lead to a link's former target, which does not know the jobs
			r.topic = nil
		}
		moved, err := r.lookUp(ctx, w, func(e Ended) bool {
			added = true
			return add(e)
		})
		if added || timer.Expired() {
			jobs = moved
		}
		if err != nil || len(jobs) == 0 {
			return err
		}
	}
}

func (r *request) hideScanError(err error) error {
	if r.req.ResultTopic != "" {
		return hideSubscription(err)
	}
	return err
}

// lookUp takes one step for each job that a watch reports, and adds those that have ended. It returns the jobs that have led to a
// later message, for the next scan to check together. There are none if add has returned false.
func (r *request) lookUp(ctx context.Context, w *watch, add func(Ended) bool) (moved []*query, _ error) {
	barrier, jobs := r.Meta.Barrier(), w.changed
	prefetched := r.prefetchIfJustEnded(ctx, w)
	if !prefetched {
		if err := r.open(ctx, r.Views.ReloadSubscription); err != nil {
			return nil, err
		}
	}
	slices.SortFunc(jobs, func(a, b *query) int {
		return cmp.Or(cmp.Compare(a.job.Segment, b.job.Segment), cmp.Compare(a.job.Offset, b.job.Offset))
	})
	added := false
	for i, q := range jobs {
		if !prefetched && i%lookupsPerRead == 0 {
			if err := r.prefetch(ctx, jobs[i:min(i+lookupsPerRead, len(jobs))]); err != nil {
				return nil, err
			}
		}
		out, err := q.known(q.step(ctx))
		switch {
		case err != nil && !concernsOneJob(err):
			return nil, err
		case err == nil && out.State == "":
			moved = append(moved, q)
		case out.State == wire.JobPending:
			q.quietUntil = r.Clock().Add(min(firstQuietTime<<min(q.falseAlarms, 10), maxScanInterval))
			q.falseAlarms++
		default:
			added = true
			if hasRoom := add(Ended{ID: q.id, Outcome: out, Err: err}); !hasRoom {
				return nil, barrier.Wait(ctx)
			}
		}
	}
	if !added {
		return moved, nil
	}
	return moved, barrier.Wait(ctx)
}

// prefetchIfJustEnded reports whether all of a watch's changed jobs have records of the round in which it has seen them pending. They have
// then ended during the request, whatever seek the cache has missed, so the subscription need not be read again.
func (r *request) prefetchIfJustEnded(ctx context.Context, w *watch) bool {
	if w.pendingIn == "" || w.pendingIn != w.round || len(w.changed) > lookupsPerRead {
		return false
	}
	if slices.ContainsFunc(w.changed, func(q *query) bool { return !q.hasJobID() }) {
		return false
	}
	if r.open(ctx, r.Catalog.OpenSubscription) != nil || r.sub.ID != w.round || r.prefetch(ctx, w.changed) != nil {
		return false
	}
	return !slices.ContainsFunc(w.changed, func(q *query) bool {
		found := q.snapshotOf(q.prefetched)
		return found.rec == nil || found.rec.Round != w.round
	})
}

// concernsOneJob reports whether a lookup's error is final for its job, and says nothing about the others.
func concernsOneJob(err error) bool {
	return queue.Is(err, queue.KindNotFound) || queue.Is(err, queue.KindCorrupt) || queue.Is(err, queue.KindTooLarge)
}
