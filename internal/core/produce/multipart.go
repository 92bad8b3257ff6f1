package produce

import (
	"context"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file has the steps of a multipart upload (docs/internals/transfers.md). Its state is in the object store: the parts,
// and a note with the upload's ID and size. So any process can serve any step, and the upload sweep finds abandoned parts.

// Part describes one part to upload. Its size follows from its number.
type Part struct {
	Number int
	CRC32C uint32
	// MD5 is as in blob.Expected.
	MD5 string
}

// StartMultipart begins the upload of an object in parts. contentType may be empty.
func (s *Service) StartMultipart(ctx context.Context, topic string, size int64, contentType string) (blob.Multipart, error) {
	m, err := s.openForUpload(ctx, topic)
	if err != nil {
		return blob.Multipart{}, err
	}
	if err := s.Quota.Check(ctx, m); err != nil {
		return blob.Multipart{}, err
	}
	up, err := s.Disk.GuardUploads(s.Blob).StartMultipart(ctx, uploadPrefix(m.ID())+s.IDs.ID(), size, contentType)
	if err != nil {
		return blob.Multipart{}, err
	}
	// If the note is not stored, no part can be signed, so the upload that is left behind holds no bytes.
	return up, blob.PutNote(ctx, s.Blob, up.Key, blob.UploadNote{ContentType: contentType, MultipartID: up.ID, Size: size})
}

// SignParts presigns the uploads of parts. It stores nothing.
func (s *Service) SignParts(ctx context.Context, topic, object string, parts []Part) ([]Upload, error) {
	if err := validateCount("sign.parts", len(parts), queue.MaxReferences); err != nil {
		return nil, err
	}
	up, err := s.findMultipart(ctx, topic, object)
	if err != nil {
		return nil, err
	}
	expires := s.Clock().Add(queue.PresignTTL)
	uploads := make([]Upload, len(parts))
	for i, part := range parts {
		span, err := up.Part(part.Number)
		if err != nil {
			return nil, withIndex("sign.parts", i, err)
		}
		want := blob.Expected{Size: span.Len, CRC32C: part.CRC32C, HasCRC32C: true, MD5: part.MD5}
		req, err := s.Presigner.PresignPart(ctx, up, part.Number, want, expires)
		if err != nil {
			return nil, err
		}
		uploads[i] = Upload{Object: object, Request: req, Expires: req.Expires(expires)}
	}
	return uploads, nil
}

// CompleteMultipart turns the parts into an upload that References accepts. It may be repeated.
func (s *Service) CompleteMultipart(ctx context.Context, topic, object string, crc32c uint32) error {
	up, err := s.findMultipart(ctx, topic, object)
	if err != nil {
		return err
	}
	_, err = s.Blob.CompleteMultipart(ctx, up, crc32c)
	return err
}

// AbortMultipart frees the parts of an upload. It does nothing if the upload is complete, or does not exist.
func (s *Service) AbortMultipart(ctx context.Context, topic, object string) error {
	up, err := s.findMultipart(ctx, topic, object)
	if queue.CodeOf(err) == queue.CodeObjectNotFound {
		return nil
	}
	if err != nil {
		return err
	}
	return s.Blob.AbortMultipart(ctx, up)
}

func (s *Service) findMultipart(ctx context.Context, topic, object string) (blob.Multipart, error) {
	m, err := s.openForUpload(ctx, topic)
	if err != nil {
		return blob.Multipart{}, err
	}
	if err := validateUploadName(m.ID(), object); err != nil {
		return blob.Multipart{}, err
	}
	note, err := blob.GetNote(ctx, s.Blob, object)
	if err != nil && !queue.Is(err, queue.KindNotFound) {
		return blob.Multipart{}, err
	}
	up, ok := note.Multipart(object)
	if !ok {
		return blob.Multipart{}, up.NotInProgress("find upload")
	}
	return up, nil
}
