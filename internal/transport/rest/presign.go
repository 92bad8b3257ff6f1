package rest

import (
	"encoding/base64"
	"fmt"
	"net/http"

	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file serves POST uploads: URLs for whole objects, and the steps of multipart uploads.

func (s *server) createUploads(c *requestContext, in *wire.UploadsRequest) error {
	if err := validateOneStep(in); err != nil {
		return err
	}
	out, err := s.uploadStep(c, s.sys.Produce.Uploader(c.topic), in)
	if err != nil {
		return err
	}
	return s.writeJSON(c.w, http.StatusOK, out)
}

// uploadStep carries out the one step that in has.
func (s *server) uploadStep(c *requestContext, u produce.Uploader, in *wire.UploadsRequest) (*wire.UploadsAnswer, error) {
	out := &wire.UploadsAnswer{Uploads: []wire.Upload{}, MD5Required: s.sys.Produce.RequiresMD5()}
	var err error
	if u, out.PartitionKey, err = u.Open(c.Context()); err != nil {
		return nil, err
	}
	if err := validateUploadMessage(c, u, in.Message); err != nil {
		return nil, err
	}
	switch {
	case in.Start != nil:
		out.Multipart, err = s.startMultipart(c, u, in.Start)
	case in.Sign != nil:
		out.Uploads, err = s.signParts(c, u, in.Sign)
	case in.Complete != nil:
		err = s.completeMultipart(c, u, in.Complete)
	case in.Abort != nil:
		err = u.AbortMultipart(c.Context(), in.Abort.Object)
	default:
		out.Uploads, err = s.signObjects(c, u, in.Objects)
	}
	if err != nil {
		return nil, err
	}
	return out, nil
}

func validateUploadMessage(c *requestContext, u produce.Uploader, in *wire.UploadMessage) error {
	if in == nil {
		return nil
	}
	var ref produce.Reference
	if err := convertUploadMessage(in, &ref); err != nil {
		return err
	}
	return u.Validate(c.Context(), &ref)
}

func validateOneStep(in *wire.UploadsRequest) error {
	steps := 0
	for _, set := range []bool{in.Objects != nil, in.Start != nil, in.Sign != nil, in.Complete != nil, in.Abort != nil} {
		if set {
			steps++
		}
	}
	if steps > 1 {
		return queue.Invalid("body", nil, "may have only one of objects, start, sign, complete and abort")
	}
	return nil
}

// signObjects returns an upload for each object. An invalid object gets an error, and does not fail the others.
func (s *server) signObjects(c *requestContext, u produce.Uploader, objects []wire.ObjectIn) ([]wire.Upload, error) {
	if err := validateCount("objects", len(objects), queue.MaxReferences); err != nil {
		return nil, err
	}
	out := make([]wire.Upload, len(objects))
	var expected []blob.Expected
	var indexes []int // the index in the request of each valid object
	for i, o := range objects {
		object, err := convertObject(o)
		if err != nil {
			out[i].Error = wire.ErrorOf(err)
			continue
		}
		expected, indexes = append(expected, object), append(indexes, i)
	}
	if len(expected) == 0 {
		return out, nil
	}
	uploads, err := u.Uploads(c.Context(), expected)
	if err != nil {
		return nil, err
	}
	if len(uploads) != len(expected) {
		return nil, incompleteResultError()
	}
	for i, upload := range uploads {
		out[indexes[i]] = s.uploadOf(c, upload)
	}
	return out, nil
}

func convertObject(in wire.ObjectIn) (blob.Expected, error) {
	if in.Size == nil {
		return blob.Expected{}, queue.Invalid("size", nil, "is required")
	}
	object, err := expectedOf(in.Size, in.Checksum)
	if err != nil {
		return object, err
	}
	object.MD5 = in.MD5
	return object, validateMD5("md5", in.MD5)
}

func (s *server) uploadOf(c *requestContext, u produce.Upload) wire.Upload {
	return wire.Upload{
		Object: u.Object, URL: s.absoluteURL(c.Request, u.Request.URL), Method: u.Request.Method,
		Headers: u.Request.Headers, ExpiresAt: wire.Time(u.Expires),
	}
}

func (s *server) startMultipart(c *requestContext, u produce.Uploader, in *wire.MultipartStart) (*wire.Multipart, error) {
	switch {
	case in.Size < 1:
		return nil, queue.Invalid("start.size", 1, "must be at least 1")
	case in.Size > queue.MaxUploadBytes:
		return nil, queue.TooLarge("start.size", queue.MaxUploadBytes, in.Size)
	case in.ContentType != "" && !blob.IsContentType(in.ContentType):
		return nil, queue.Invalid("start.content_type", blob.MaxContentTypeBytes,
			"must be a media type such as video/mp4, of at most %d ASCII characters", blob.MaxContentTypeBytes)
	}
	up, err := u.StartMultipart(c.Context(), in.Size, in.ContentType)
	if err != nil {
		return nil, err
	}
	return &wire.Multipart{Object: up.Key, PartSize: blob.PartBytes, Parts: up.Parts()}, nil
}

func (s *server) signParts(c *requestContext, u produce.Uploader, in *wire.MultipartSign) ([]wire.Upload, error) {
	parts := make([]produce.Part, len(in.Parts))
	for i, part := range in.Parts {
		field := fmt.Sprintf("sign.parts[%d].", i)
		sum, err := blob.ParseChecksum(field+"checksum", part.Checksum)
		if err != nil {
			return nil, err
		}
		if err := validateMD5(field+"md5", part.MD5); err != nil {
			return nil, err
		}
		parts[i] = produce.Part{Number: part.Number, CRC32C: sum, MD5: part.MD5}
	}
	uploads, err := u.SignParts(c.Context(), in.Object, parts)
	if err != nil {
		return nil, err
	}
	out := make([]wire.Upload, len(uploads))
	for i, upload := range uploads {
		out[i] = s.uploadOf(c, upload)
	}
	return out, nil
}

func (s *server) completeMultipart(c *requestContext, u produce.Uploader, in *wire.MultipartComplete) error {
	sum, err := blob.ParseChecksum("complete.checksum", in.Checksum)
	if err != nil {
		return err
	}
	return u.CompleteMultipart(c.Context(), in.Object, sum)
}

// validateMD5 checks an optional digest. It must have exactly the form that is signed and sent as Content-MD5.
func validateMD5(field, text string) error {
	const digestBytes = 16
	digest, _ := base64.StdEncoding.DecodeString(text)
	if text != "" && (len(digest) != digestBytes || base64.StdEncoding.EncodeToString(digest) != text) {
		return queue.Invalid(field, nil, "must be the %d bytes of an MD5 digest in base64", digestBytes)
	}
	return nil
}

// expectedOf validates an object's size and optional checksum.
func expectedOf(size *int64, checksum string) (blob.Expected, error) {
	var expected blob.Expected
	if size != nil {
		if *size < 0 {
			return expected, queue.Invalid("size", 0, "must not be negative")
		}
		if *size > queue.MaxUploadBytes {
			return expected, queue.TooLarge("size", queue.MaxUploadBytes, *size)
		}
		expected.Size = *size
	}
	if checksum == "" {
		return expected, nil
	}
	sum, err := blob.ParseChecksum("checksum", checksum)
	expected.CRC32C, expected.HasCRC32C = sum, err == nil
	return expected, err
}
