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
	// markerInterval is the minimum interval between two writes of the marker by one process.
	markerInterval = time.Minute
	// markerReach is how long after the marker's time, by any clock, messages may be appended without another write of
	// the marker.
	markerReach = markerInterval + queue.CommitTimeout + queue.ClockSlack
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
	// next is when the marker is due again.
	next atomic.Int64
}

// record writes the marker if w appends messages and the marker is due. Only one of several concurrent calls writes it.
func (r *recorder) record(ctx context.Context, w meta.Write) {
	now, next := r.clock.Millis(), r.next.Load()
	if int64(now) < next || !appends(w) || !r.next.CompareAndSwap(next, int64(now.Add(markerInterval))) {
		return
	}
	marker := record.ActivityMarker(now)
	if _, err := r.Store.Apply(ctx, meta.Put{Record: marker, Version: meta.NewVersion(r.ids)}); err != nil {
		r.next.CompareAndSwap(int64(now.Add(markerInterval)), next)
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

// lastActivity returns the time in the activity marker, or 0 if there is no marker.
func lastActivity(ctx context.Context, s meta.Store) (queue.Millis, error) {
	p, _, err := meta.Fetch[*record.Progress](ctx, s, record.ActivityMarkerKey())
	if queue.Is(err, queue.KindNotFound) {
		return 0, nil
	}
	if err != nil {
		return 0, err
	}
	return p.LastActivity(), nil
}

// activity is the marker's time, the time at which a run read it, and the subscriptions that still had a backlog after
// that run.
type activity struct {
	marker, read queue.Millis
	open         map[queue.SubscriptionID]bool
}

// after reports whether messages may have been appended after t. A marker far in the future comes from a broken clock,
// and must not keep the scans at full speed forever.
func (a *activity) after(t queue.Millis) bool {
	return a.marker != 0 && t < a.marker.Add(markerReach) && a.marker <= a.read.Add(markerReach)
}

// Quiet reports whether a run within the last minute shows that a subscription which had no backlog at since still has
// none. It makes no store call.
func (s *Service) Quiet(sub queue.SubscriptionID, since queue.Millis) bool {
	a := s.last.Load()
	return a != nil && s.Clock.Millis().Sub(a.read) < markerInterval && !a.after(since) && !a.open[sub]
}
