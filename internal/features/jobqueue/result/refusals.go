package result

import (
	"context"
	"io"
	"maps"
	"sync"
	"time"

	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// refusalTTL is how long a result counts as refused after its last attempt. Workers repeat theirs every few seconds.
const refusalTTL = time.Minute

// Refusals remembers the results for which the storage has had no room. It is kept in memory, because full storage may take no
// record either. It is safe for concurrent use.
type Refusals struct {
	clock queue.Clock

	mu sync.Mutex // guards the fields below
	// last has the time of each result's last refusal.
	last   map[refusedResult]time.Time
	pruned time.Time
}

// refusedResult identifies a result by what the key of its upload shows: its result topic, and the uploadOwner of its job.
type refusedResult struct {
	topic queue.TopicID
	owner string
}

// NewRefusals returns Refusals that know of no result.
func NewRefusals(clock queue.Clock) *Refusals {
	return &Refusals{clock: clock, last: make(map[refusedResult]time.Time)}
}

// count returns how many results for a result topic wait for room.
func (r *Refusals) count(topic queue.TopicID) (n uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.prune()
	for result := range r.last {
		if result.topic == topic {
			n++
		}
	}
	return n
}

// note takes the error of an attempt to store a result. owner is called only if necessary, because most acks have no refusal to end.
func (r *Refusals) note(topic queue.TopicID, owner func() string, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	switch {
	case queue.Is(err, queue.KindFull):
		r.prune()
		r.last[refusedResult{topic, owner()}] = r.clock()
	case err == nil && len(r.last) > 0:
		r.prune()
		delete(r.last, refusedResult{topic, owner()})
	}
}

// noteUpload is note for a step of an upload, whose success does not mean that the rest fits.
func (r *Refusals) noteUpload(topic queue.TopicID, owner string, err error) {
	if err != nil && owner != "" {
		r.note(topic, func() string { return owner }, err)
	}
}

// prune forgets the results that their workers have given up, at most once a second.
func (r *Refusals) prune() {
	if now := r.clock(); now.Sub(r.pruned).Abs() >= time.Second {
		maps.DeleteFunc(r.last, func(_ refusedResult, at time.Time) bool { return now.Sub(at).Abs() >= refusalTTL })
		r.pruned = now
	}
}

// WatchUploads returns a store that notes the results which objects refuses. Their bytes go to presigned URLs, and so past the Service.
func (r *Refusals) WatchUploads(objects blob.Store) blob.Store { return watchedUploads{objects, r} }

type watchedUploads struct {
	blob.Store
	refusals *Refusals
}

// Put implements blob.Store.
func (w watchedUploads) Put(ctx context.Context, key string, body io.Reader, want blob.Expected) (blob.Info, error) {
	info, err := w.Store.Put(ctx, key, body, want)
	topic, owner := produce.UploadOwner(key)
	w.refusals.noteUpload(topic, owner, err)
	return info, err
}

// PutPart implements blob.MultipartStore.
func (w watchedUploads) PutPart(ctx context.Context, up blob.Multipart, number int, body io.Reader, want blob.Expected) error {
	err := w.Store.PutPart(ctx, up, number, body, want)
	topic, owner := produce.UploadOwner(up.Key)
	w.refusals.noteUpload(topic, owner, err)
	return err
}
