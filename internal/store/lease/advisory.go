package lease

import (
	"context"
	"errors"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/backoff"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// ErrAdvisoryHeld says that another process holds an advisory lease.
var ErrAdvisoryHeld = errors.New("another process holds the lease")

// Advisory describes a short lease that keeps processes from wasting work on conflicting transactions. It fences nothing, so the
// work must be correct without it, and it is never renewed. It is stored as an attempt record, which the store deletes by
// itself if the holder dies.
type Advisory struct {
	Meta  meta.Store
	IDs   *queue.IDs
	Clock queue.Clock
	// Name identifies the lease within Topic.
	Topic queue.TopicID
	Name  string
	TTL   time.Duration
}

// HeldAdvisory is an advisory lease that this process has acquired.
type HeldAdvisory struct {
	// Expires is when other processes may take the lease over.
	Expires queue.Millis

	store   meta.Store
	release meta.Delete
}

// Acquire takes the lease, or returns ErrAdvisoryHeld. It reads first, because a failed write costs more.
func (a Advisory) Acquire(ctx context.Context) (*HeldAdvisory, error) {
	rec := &record.Attempt{Topic: a.Topic, Token: "lease:" + a.Name}
	old, version, err := meta.Fetch[*record.Attempt](ctx, a.Meta, rec.Key())
	rec.Created = a.Clock.Millis()
	rec.Expires = rec.Created.Add(a.TTL)
	put := meta.Put{Record: rec, Version: meta.NewVersion(a.IDs)}
	switch {
	case queue.Is(err, queue.KindNotFound):
		put.If = meta.Absent()
	case queue.Is(err, queue.KindCorrupt): // overwrite it
	case err != nil:
		return nil, err
	case rec.Created < old.Expires && old.Expires <= rec.Expires.Add(a.TTL): // a later expiry comes from a wrong clock
		return nil, ErrAdvisoryHeld
	default:
		put.If = meta.At(version)
	}
	_, err = a.Meta.Apply(ctx, put)
	if _, lost := meta.AsConditionFailed(err); lost {
		return nil, ErrAdvisoryHeld
	}
	// In doubt the caller continues: a second holder is better than a lease that nobody uses or can replace.
	if err != nil && !queue.Is(err, queue.KindOutcomeUnknown) && !queue.Is(err, queue.KindCorrupt) {
		return nil, err
	}
	return &HeldAdvisory{Expires: rec.Expires, store: a.Meta, release: meta.Delete{Key: rec.Key(), If: meta.At(put.Version), Kind: rec.Kind()}}, nil
}

// Await is Acquire with retries. After the wait it fails with KindThrottled, and an error that names the subject.
func (a Advisory) Await(ctx context.Context, subject string, wait time.Duration) (*HeldAdvisory, error) {
	waiting, cancel := context.WithTimeout(ctx, wait)
	defer cancel()
	retry := backoff.Retry{Delay: backoff.Contention, Jitter: a.IDs.Jitter}
	for {
		held, err := a.Acquire(ctx)
		if !errors.Is(err, ErrAdvisoryHeld) {
			return held, err
		}
		if waiting.Err() != nil {
			return nil, &queue.Error{Op: "await lease", Kind: queue.KindThrottled, Message: "too many requests are changing " + subject + "; try again"}
		}
		retry.Next(waiting) // one more attempt follows the end of the wait
	}
}

// Release ends the lease, unless h is nil or another process has taken it over. After a failure the lease expires instead.
func (h *HeldAdvisory) Release(ctx context.Context) {
	if h != nil {
		_, _ = h.store.Apply(ctx, h.release)
	}
}
