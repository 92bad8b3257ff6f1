package messageage

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// markerName is the activity marker's name among the progress records.
	markerName = "appended"
	// markerEvery is the least time between two writes of the marker by one process.
	markerEvery = time.Minute
	// markerReach is how long after the marker's time messages may still be appended without another write of it, by
	// any clock.
	markerReach = markerEvery + queue.CommitTimeout + queue.ClockSlack
)

// ActivityListener returns a listener that writes the activity marker to s before messages are appended, at most once a
// minute. So a process writes one more small record a minute, and none while it appends nothing. If that write fails,
// the next append retries it. s must be the store that is observed, not the one that meta.Observe returns.
func ActivityListener(s meta.Store, ids *queue.IDs, clock queue.Clock) meta.Listener {
	return meta.Listener{BeforeWrite: (&recorder{Store: s, ids: ids, clock: clock}).record}
}

type recorder struct {
	meta.Store
	ids   *queue.IDs
	clock queue.Clock
	// next is when the marker is to be written again.
	next atomic.Int64
}

// record writes the marker if one of ops appends messages and it is time to. Of several calls at once only one does.
func (r *recorder) record(ctx context.Context, w meta.Write) {
	now, next := r.clock.Millis(), r.next.Load()
	if int64(now) < next || !appends(w) || !r.next.CompareAndSwap(next, int64(now.Add(markerEvery))) {
		return
	}
	marker := &record.Progress{Name: markerName, Again: now}
	if _, err := r.Store.Apply(ctx, meta.Put{Record: marker, Version: meta.NewVersion(r.ids)}); err != nil {
		r.next.CompareAndSwap(int64(now.Add(markerEvery)), next)
	}
}

func appends(w meta.Write) bool {
	for op := range w.Ops() {
		if _, ok := op.(record.Append); ok {
			return true
		}
	}
	return false
}

// lastActivity is the time in the activity marker; 0 if there is none.
func lastActivity(ctx context.Context, s meta.Store) (queue.Millis, error) {
	p, _, err := meta.Fetch[*record.Progress](ctx, s, record.ProgressKey(markerName))
	if queue.Is(err, queue.KindNotFound) {
		return 0, nil
	}
	if err != nil {
		return 0, err
	}
	return p.Again, nil
}

// activity is the marker's time as a run has read it, and the subscriptions that the run left with places that are not settled.
type activity struct {
	marker, read queue.Millis
	open         map[queue.SubscriptionID]bool
}

// after reports whether messages may have been appended after a time. A marker from the far future is from a broken clock, and
// must not keep the walks going for ever.
func (a *activity) after(t queue.Millis) bool {
	return a.marker != 0 && t < a.marker.Add(markerReach) && a.marker <= a.read.Add(markerReach)
}

// Quiet reports whether a run of the last minute shows that a subscription which was settled at a time still is. No store call.
func (s *Service) Quiet(sub queue.SubscriptionID, since queue.Millis) bool {
	a := s.last.Load()
	return a != nil && s.Clock.Millis().Sub(a.read) < markerEvery && !a.after(since) && !a.open[sub]
}
