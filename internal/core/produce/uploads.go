package produce

import (
	"context"
	"io"
	"strings"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Upload is a presigned request that uploads one object.
type Upload struct {
	Object  string
	Request blob.Request
	Expires queue.Millis
}

// Uploads presigns uploads of objects with the given sizes and checksums. It stores nothing: the client uploads the
// objects and then submits them with References.
func (s *Service) Uploads(ctx context.Context, topic string, objects []blob.Expected) ([]Upload, error) {
	m, err := s.Catalog.Open(ctx, topic)
	if err != nil {
		return nil, err
	}
	if err := validateCount("objects", len(objects), queue.MaxReferences); err != nil {
		return nil, err
	}
	if s.Presigner == nil {
		return nil, &queue.Error{Op: "presign", Subject: topic, Kind: queue.KindUnavailable, Message: "this server does not presign uploads"}
	}
	if err := s.Quota.Check(ctx, m); err != nil {
		return nil, err
	}
	expires := s.Clock().Add(queue.PresignTTL)
	uploads := make([]Upload, len(objects))
	for i, object := range objects {
		if limit := int64(queue.MaxUploadBytes); object.Size < 0 || object.Size > limit {
			return nil, withIndex("objects", i, queue.Invalid("size", limit, "must be from 0 to %d bytes", limit))
		}
		key := uploadPrefix(m.ID()) + s.IDs.ID()
		req, err := s.Presigner.PresignPut(ctx, key, object, expires)
		if err != nil {
			return nil, err
		}
		uploads[i] = Upload{Object: key, Request: req, Expires: req.Expires(expires)}
	}
	return uploads, nil
}

// PutUpload stores the copy of a body as if a client had uploaded it to the topic, and returns its key.
func (s *Service) PutUpload(ctx context.Context, topic *catalog.Map, body io.Reader, expected blob.Expected) (string, error) {
	if err := s.Quota.Check(ctx, topic); err != nil {
		return "", err
	}
	if err := s.Disk.AcquireForTransfer(expected.Size); err != nil {
		return "", err
	}
	defer s.Disk.Release(expected.Size)
	key := uploadPrefix(topic.ID()) + s.IDs.ID()
	_, err := s.Blob.Put(ctx, key, body, expected)
	return key, err
}

// uploadPrefix returns the key prefix of a topic's uploads. An upload can only be submitted to its own topic.
func uploadPrefix(topic queue.TopicID) string { return blob.PrefixUploads + string(topic) + "/" }

// addReferences adds a batch for each referenced object. An invalid reference counts as one failed message.
func (p planner) addReferences(ctx context.Context, references []Reference) error {
	for i := range references {
		if err := p.req.entryError(i); err != nil {
			p.results = append(p.results, messageResult{err: err})
			continue
		}
		err := p.addReference(ctx, &references[i])
		if queue.Retryable(err) {
			return err // the store has failed, and the reference may be valid
		}
		if err != nil {
			p.results = append(p.results, messageResult{err: withIndex("references", i, err)})
		}
	}
	if n := len(p.results); n > queue.MaxBatchRecords {
		return queue.Invalid("references", queue.MaxBatchRecords, "hold %d messages together, more than %d", n, queue.MaxBatchRecords)
	}
	return nil
}

// addReference adds one object and the results of its messages. It adds nothing if it returns an error.
func (p planner) addReference(ctx context.Context, ref *Reference) error {
	info, err := p.checkObject(ctx, ref)
	if err != nil {
		return err
	}
	if ref.Batch {
		return p.addUploadedBatch(ctx, info)
	}
	return p.addUploadedBody(ref, info)
}

// checkObject checks that a referenced object exists and has the expected size and checksum.
func (p planner) checkObject(ctx context.Context, ref *Reference) (blob.Info, error) {
	if err := blob.ValidateKey("object", ref.Object); err != nil {
		return blob.Info{}, err
	}
	missing := &queue.Error{
		Op: "check object", Subject: ref.Object, Kind: queue.KindNotFound, Code: queue.CodeObjectNotFound, Field: "object",
		Message: "the topic has no such upload: it was not uploaded yet, or its name is wrong",
	}
	if !strings.HasPrefix(ref.Object, uploadPrefix(p.topic.ID())) {
		return blob.Info{}, missing
	}
	info, err := p.Blob.Head(ctx, ref.Object)
	switch {
	case queue.Is(err, queue.KindNotFound):
		return blob.Info{}, missing
	case err != nil:
		return blob.Info{}, err
	case ref.Checked && info.Size != ref.Expected.Size:
		return blob.Info{}, errObjectInvalid(ref.Object, "size", "the object does not have the given size")
	case ref.Checked && ref.Expected.HasCRC32C && info.CRC32C != ref.Expected.CRC32C:
		return blob.Info{}, errObjectInvalid(ref.Object, "checksum", "the object does not have the given checksum")
	}
	return info, nil
}

// addUploadedBody adds an object as the body of one message. The body is not read, so a partition_key rule that takes
// the key from the body finds none.
func (p planner) addUploadedBody(ref *Reference, info blob.Info) error {
	m := &Message{
		Key: ref.Key, Headers: ref.Headers, Delay: ref.Delay, HasDelay: ref.HasDelay, DeliverAt: ref.DeliverAt, TTL: ref.TTL, DedupID: ref.DedupID,
	}
	var rec batch.Record
	t, warnings, err := p.validateMessage(m, &rec)
	if err != nil {
		return err
	}
	pos := len(p.results)
	p.results = append(p.results, messageResult{})
	p.accept(pos, t, warnings)
	var scope []byte
	if ref.dedupPerKey {
		scope = rec.Key
	}
	p.setDedupID(pos, &rec, scope)
	p.batches = append(p.batches, &encodedBatch{
		uploaded: true,
		ref: record.Ref{
			Kind: record.RefPayload, ID: p.refID(len(p.batches)), Object: ref.Object, Len: info.Size,
			CRC: info.CRC32C, HasCRC: true, Created: p.created,
			Slot: rec.Slot, Key: rec.Key, Headers: rec.Headers,
		},
		messages: []plannedMessage{{slot: rec.Slot, size: info.Size, pos: pos, timing: t}},
	})
	return nil
}

// addUploadedBatch adds a batch file. It reads the header and the index, but no bodies.
func (p planner) addUploadedBatch(ctx context.Context, info blob.Info) error {
	if info.Size < batch.HeaderSize {
		return errObjectInvalid(info.Key, "object", "is too small for a batch")
	}
	data, err := p.Blob.Get(ctx, info.Key, blob.Span{Len: batch.HeaderSize}, nil)
	if err != nil {
		return err
	}
	header, err := batch.ParseHeader(data)
	if err != nil {
		return errObjectInvalid(info.Key, "object", err.Error())
	}
	if header.Len() != info.Size {
		return errObjectInvalid(info.Key, "object", "is not as long as its header says")
	}
	if data, err = p.Blob.Get(ctx, info.Key, blob.Span{Len: int64(header.PrefixLen())}, nil); err != nil {
		return err
	}
	index, err := batch.OpenIndex(data)
	if err != nil {
		return errObjectInvalid(info.Key, "object", err.Error())
	}
	pos := len(p.results)
	p.results = append(p.results, make([]messageResult, index.Count())...)
	b := p.addEncoded(header, 0, p.validateIndex(index, pos, batch.MaxBodyBytes))
	b.uploaded, b.ref.Object = true, info.Key
	return nil
}

func errObjectInvalid(object, field, message string) error {
	return &queue.Error{Op: "check object", Subject: object, Kind: queue.KindInvalid, Code: queue.CodeObjectInvalid, Field: field, Message: message}
}
