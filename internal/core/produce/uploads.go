package produce

import (
	"cmp"
	"context"
	"io"
	"strings"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Upload is a presigned request that uploads one object.
type Upload struct {
	Object  string
	Request blob.Request
	Expires queue.Millis
}

// ownerSeparator precedes the owner at the end of an upload's name. No ID contains it.
const ownerSeparator = "--"

// Uploader has the steps by which a client uploads objects for one topic.
type Uploader struct {
	s *Service
	// The topic is topic if that is set, and otherwise the one with this name.
	name  string
	topic *catalog.Map
	owner string
	// sizeErr, unless nil, returns why an object of a size must not be uploaded.
	sizeErr func(size int64) error
}

// Uploader returns the Uploader for the producers of a topic.
func (s *Service) Uploader(topic string) Uploader { return Uploader{s: s, name: topic} }

// UploaderFor returns an Uploader whose objects only PrepareReference accepts, and only with the same owner, which consists of
// letters and digits. The topic's backlog limit does not apply.
func (s *Service) UploaderFor(topic *catalog.Map, owner string) Uploader {
	return Uploader{s: s, topic: topic, owner: owner}
}

// Restricted returns an Uploader whose steps fail with the error that sizeErr returns for the size of their object.
func (u Uploader) Restricted(sizeErr func(size int64) error) Uploader {
	u.sizeErr = sizeErr
	return u
}

func (u Uploader) checkSize(size int64) error {
	if u.sizeErr == nil {
		return nil
	}
	return u.sizeErr(size)
}

// Uploads is short for Uploader(topic).Uploads.
func (s *Service) Uploads(ctx context.Context, topic string, objects []blob.Expected) ([]Upload, error) {
	return s.Uploader(topic).Uploads(ctx, objects)
}

// Uploads presigns uploads of objects with the given sizes and checksums. It stores nothing: the client uploads the
// objects and then submits them with References.
func (u Uploader) Uploads(ctx context.Context, objects []blob.Expected) ([]Upload, error) {
	s := u.s
	m, err := u.open(ctx)
	if err != nil {
		return nil, err
	}
	if err := validateCount("objects", len(objects), queue.MaxReferences); err != nil {
		return nil, err
	}
	if err := u.checkQuota(ctx, m); err != nil {
		return nil, err
	}
	expires := s.Clock().Add(queue.PresignTTL)
	uploads := make([]Upload, len(objects))
	for i, object := range objects {
		if limit := int64(queue.MaxUploadBytes); object.Size < 0 || object.Size > limit {
			return nil, withIndex("objects", i, queue.Invalid("size", limit, "must be from 0 to %d bytes", limit))
		}
		if err := u.checkSize(object.Size); err != nil {
			return nil, err
		}
		key := u.newKey(m)
		req, err := s.Presigner.PresignPut(ctx, key, object, expires)
		if err != nil {
			return nil, err
		}
		uploads[i] = Upload{Object: key, Request: req, Expires: req.Expires(expires)}
	}
	return uploads, nil
}

// RequiresMD5 reports whether the object store verifies an upload only if its URL was signed with an MD5 digest.
func (s *Service) RequiresMD5() bool { return s.Presigner != nil && s.Presigner.RequiresMD5() }

// Open returns an Uploader whose steps all use one map of the topic, and the partition_key rule that its client has to apply.
func (u Uploader) Open(ctx context.Context) (_ Uploader, rule string, err error) {
	if u.topic, err = u.open(ctx); err != nil || u.owner != "" {
		return u, "", err
	}
	return u, u.topic.Topic.Config.PartitionKey, nil
}

func (u Uploader) checkQuota(ctx context.Context, m *catalog.Map) error {
	if u.owner != "" {
		return nil
	}
	return u.s.Quota.Check(ctx, m)
}

func (u Uploader) newKey(m *catalog.Map) string {
	key := uploadPrefix(m.ID()) + u.s.IDs.ID()
	if u.owner != "" {
		key += ownerSeparator + u.owner
	}
	return key
}

func (u Uploader) open(ctx context.Context) (m *catalog.Map, err error) {
	m = u.topic
	if m == nil {
		m, err = u.s.Catalog.Open(ctx, u.name)
	}
	if err == nil && u.s.Presigner == nil {
		return nil, &queue.Error{Op: "presign", Subject: u.name, Kind: queue.KindUnavailable, Message: "this server does not presign uploads"}
	}
	return m, err
}

// PutUpload stores the copy of a body as if a client had uploaded it to the topic, and returns its key.
func (s *Service) PutUpload(ctx context.Context, topic *catalog.Map, body io.Reader, expected blob.Expected) (string, error) {
	return Uploader{s: s, topic: topic}.Put(ctx, body, expected)
}

// Put stores a body as if a client had uploaded it, and returns its key. The Uploader must come from UploaderFor.
func (u Uploader) Put(ctx context.Context, body io.Reader, expected blob.Expected) (string, error) {
	s := u.s
	if err := cmp.Or(u.checkSize(expected.Size), u.checkQuota(ctx, u.topic)); err != nil {
		return "", err
	}
	if err := s.Disk.AcquireForCopy(expected.Size); err != nil {
		return "", err
	}
	defer s.Disk.Release(expected.Size)
	key := u.newKey(u.topic)
	_, err := s.Blob.Put(ctx, key, body, expected)
	return key, err
}

// uploadPrefix returns the key prefix of a topic's uploads. An upload can only be submitted to its own topic.
func uploadPrefix(topic queue.TopicID) string { return blob.PrefixUploads + string(topic) + "/" }

// UploadOwner returns the topic and the owner of an upload. owner is empty for a producer's upload, and for any other object.
func UploadOwner(key string) (_ queue.TopicID, owner string) {
	rest, isUpload := strings.CutPrefix(key, blob.PrefixUploads)
	if !isUpload {
		return "", ""
	}
	topic, name, _ := strings.Cut(rest, "/")
	_, owner, _ = strings.Cut(name, ownerSeparator)
	return queue.TopicID(topic), owner
}

// validateUploadName checks that object can be an upload of the topic with this owner, which is empty for a producer.
func validateUploadName(topic queue.TopicID, owner, object string) error {
	if err := blob.ValidateKey("object", object); err != nil {
		return err
	}
	name, inTopic := strings.CutPrefix(object, uploadPrefix(topic))
	_, actualOwner, _ := strings.Cut(name, ownerSeparator)
	if _, isNote := blob.UploadOfNote(object); isNote || !inTopic || actualOwner != owner {
		return errNoSuchUpload(object)
	}
	return nil
}

func errNoSuchUpload(object string) error {
	return &queue.Error{
		Op: "check object", Subject: object, Kind: queue.KindNotFound, Code: queue.CodeObjectNotFound, Field: "object",
		Message: "the topic has no such upload: it was not uploaded or completed yet, or its name is wrong",
	}
}
