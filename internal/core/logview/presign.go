package logview

import (
	"context"
	"sync"
	"time"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file issues the URLs of deliveries by reference.

// headerContentType is the message header that has the media type of the body.
const headerContentType = "content-type"

// Presign returns a delivery by reference for a run of one message that is not in a payload record. The run's ref must be
// as recent as that of a claim.
//
// Errors: Corrupt if the message is permanently unreadable; the stores'.
func (s *Reader) Presign(ctx context.Context, r *Run) (*Delivery, error) {
	deliveries, unreadable, err := s.fetchRun(ctx, r, true, s.newPresignCache())
	if err != nil {
		return nil, err
	}
	if len(unreadable) > 0 {
		return nil, Damaged(queue.MessageID{Segment: r.Segment, Offset: r.Lo})
	}
	deliveries[0].Segment = r.Segment
	return &deliveries[0], nil
}

// presignRun returns a delivery by reference for a run.
func (s *Reader) presignRun(ctx context.Context, r *Run, urls *presignCache) ([]Delivery, error) {
	d := Delivery{Offset: r.Lo, Count: r.Len(), Ref: r.Loc.Ref, First: r.firstBatchRecord()}
	var err error
	if r.Loc.Ref.Kind == record.RefBatch {
		var index *batch.Index
		if index, d.Index, err = s.Log.Index(ctx, r.Loc.Ref); err != nil {
			return nil, err
		}
		if int(d.First)+d.Count > index.Count() {
			return nil, runOutsideBatch(r)
		}
	}
	if err := s.Log.PinURL(ctx, r.Loc, urls.expires); err != nil {
		return nil, err
	}
	if d.Presigned, err = urls.get(ctx, r.Loc.Ref); err != nil {
		return nil, err
	}
	d.PresignedExpires = d.Presigned.Expires(urls.expires)
	return []Delivery{d}, nil
}

// presignCache presigns each object once per request. It is safe for concurrent use.
type presignCache struct {
	presigner blob.Presigner
	expires   time.Time
	mu        sync.Mutex // guards signed
	signed    map[typedObject]*blob.Request
}

// typedObject is what a URL serves. An upload may have been submitted several times, with different types.
type typedObject struct{ key, contentType string }

func (s *Reader) newPresignCache() *presignCache {
	return &presignCache{presigner: s.Presigner, expires: s.Clock().Add(queue.PresignTTL), signed: make(map[typedObject]*blob.Request)}
}

// get returns the URL of a ref's object. Only an object that is one body has the content type of its message.
func (c *presignCache) get(ctx context.Context, ref *record.Ref) (*blob.Request, error) {
	object := typedObject{key: ref.Object}
	if ref.Kind == record.RefPayload {
		object.contentType, _ = batch.Headers(ref.Headers).Get(headerContentType)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if req := c.signed[object]; req != nil {
		return req, nil
	}
	req, err := c.presigner.PresignGet(ctx, object.key, object.contentType, c.expires)
	if err != nil {
		return nil, err
	}
	c.signed[object] = &req
	return &req, nil
}
