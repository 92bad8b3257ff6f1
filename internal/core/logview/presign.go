package logview

import (
	"context"
	"sync"
	"time"

	"github.com/spillway-mq/spillway/internal/core/segment"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file issues the URLs of deliveries by reference.

// Presign returns a delivery by reference for a run of one message that is not in a payload record. The run's ref must be
// as recent as that of a claim. With exclusive, the URL shows no other message, whatever the caller may read.
//
// Errors: Corrupt if the message is permanently unreadable; the stores'.
func (s *Reader) Presign(ctx context.Context, r *Run, exclusive bool) (*Delivery, error) {
	level := s.isolationFor(ctx)
	if exclusive {
		level = isolateMessages
	}
	deliveries, unreadable, err := s.fetchRun(ctx, r, true, s.newPresignCache(level))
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
	if r.Loc.Ref.Kind == record.RefBatch {
		index, prefix, err := s.Log.Index(ctx, r.Loc.Ref)
		if err != nil {
			return nil, err
		}
		if int(d.First)+d.Count > index.Count() {
			return nil, runOutsideBatch(r)
		}
		if urls.isolation.appliesTo(r) {
			alone, err := s.isAlone(ctx, r, index)
			if err != nil {
				return nil, err
			}
			if !alone {
				return s.presignCopies(ctx, r, index, urls)
			}
		}
		d.Index = prefix
	}
	if err := s.sign(ctx, &d, r.Loc, urls); err != nil {
		return nil, err
	}
	return []Delivery{d}, nil
}

// sign gives a delivery the URL of the object at loc.
func (s *Reader) sign(ctx context.Context, d *Delivery, loc segment.Located, urls *presignCache) (err error) {
	if err := s.Log.PinURL(ctx, loc, urls.expires); err != nil {
		return err
	}
	if d.Presigned, err = urls.get(ctx, loc.Ref); err != nil {
		return err
	}
	d.PresignedExpires = d.Presigned.Expires(urls.expires)
	return nil
}

// presignCache presigns each object once per request. It is safe for concurrent use.
type presignCache struct {
	presigner blob.Presigner
	expires   time.Time
	isolation isolation
	mu        sync.Mutex // guards signed
	signed    map[typedObject]*blob.Request
}

// typedObject is what a URL serves. An upload may have been submitted several times, with different types.
type typedObject struct{ key, contentType string }

func (s *Reader) newPresignCache(level isolation) *presignCache {
	return &presignCache{
		presigner: s.Presigner, expires: s.Clock().Add(queue.PresignTTL), isolation: level, signed: make(map[typedObject]*blob.Request),
	}
}

// get returns the URL of a ref's object. Only an object that is one body has the content type of its message.
func (c *presignCache) get(ctx context.Context, ref *record.Ref) (*blob.Request, error) {
	object := typedObject{key: ref.Object}
	if ref.Kind == record.RefPayload {
		object.contentType, _ = batch.Headers(ref.Headers).Get(queue.HeaderContentType)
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
