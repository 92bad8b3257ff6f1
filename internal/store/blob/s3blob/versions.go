package s3blob

import (
	"context"
	"io"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/s3/types"

	"github.com/spillway-mq/spillway/internal/lib/lru"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// versionsPerPage is the size of a page of one key's versions. A key has one version, and a marker for each deletion.
	versionsPerPage = 20
	// knownVersions is the number of deleted objects whose version is cached. Many refs can point into one object.
	knownVersions = 1024
)

// Versions reaches the deleted objects that a versioned bucket still keeps. It is separate from Store because only a
// restore needs it, and the permissions s3:ListBucketVersions and s3:GetObjectVersion. Safe for concurrent use.
//
// Head, Get and Open are those of blob.Store, and change nothing. If an object is deleted, they read its last version. They
// return NotFound only if the bucket has no version of it.
type Versions struct {
	store *Store
	// deleted maps the keys of deleted objects to their version IDs.
	deleted lru.Cache[string, string]
}

// NewVersions returns the versions of a store's bucket, without sending a request.
func NewVersions(store *Store) *Versions {
	return &Versions{store: store, deleted: lru.New[string, string](knownVersions)}
}

// Head returns the size, checksum and type of an object, which may be deleted.
func (v *Versions) Head(ctx context.Context, key string) (info blob.Info, err error) {
	err = v.read(ctx, key, func(s *Store) (err error) {
		info, err = s.Head(ctx, key)
		return err
	})
	return info, err
}

// Get appends a span of an object, which may be deleted, to dst.
func (v *Versions) Get(ctx context.Context, key string, span blob.Span, dst []byte) ([]byte, error) {
	err := v.read(ctx, key, func(s *Store) (err error) {
		dst, err = s.Get(ctx, key, span, dst)
		return err
	})
	return dst, err
}

// Open streams a span of an object, which may be deleted.
func (v *Versions) Open(ctx context.Context, key string, span blob.Span) (body io.ReadCloser, info blob.Info, err error) {
	err = v.read(ctx, key, func(s *Store) (err error) {
		body, info, err = s.Open(ctx, key, span)
		return err
	})
	return body, info, err
}

// ExplainMissing returns a clause that says why the bucket is likely to have no version of a deleted object. Without the
// permission s3:GetBucketVersioning, it names both causes.
func (v *Versions) ExplainMissing(ctx context.Context) string {
	var err error
	ctx, end := v.store.withTimeout(ctx, 0)
	defer end(&err)
	bucket := "bucket " + aws.ToString(v.store.bucket)
	out, err := v.store.client.GetBucketVersioning(ctx, &s3.GetBucketVersioningInput{Bucket: v.store.bucket})
	switch {
	case err != nil:
		return bucket + " probably has no versioning, or has expired their versions"
	case out.Status != types.BucketVersioningStatusEnabled:
		return bucket + " has no versioning, so it keeps no deleted objects"
	}
	return bucket + " has probably expired their versions, or got its versioning after their deletion"
}

// read calls do with the store, and if the object is deleted, with a store that reads the object's last version.
func (v *Versions) read(ctx context.Context, key string, do func(*Store) error) error {
	version, known := v.deleted.Get(key)
	if !known {
		err := do(v.store)
		if !queue.Is(err, queue.KindNotFound) {
			return err
		}
		if version, _, err = v.history(ctx, key); err != nil {
			return err
		}
		v.deleted.Add(key, version)
	}
	s := v.store
	return do(&Store{client: s.client, bucket: s.bucket, stallTimeout: s.stallTimeout, version: &version})
}

// Undelete makes a deleted object current again by removing its delete markers, and reports whether it had any. It returns
// NotFound if the bucket has no version of the object. It can be repeated after any error, and needs the permission
// s3:DeleteObjectVersion.
func (v *Versions) Undelete(ctx context.Context, key string) (bool, error) {
	_, markers, err := v.history(ctx, key)
	if err != nil {
		return false, err
	}
	for _, marker := range markers {
		if err := v.removeMarker(ctx, key, marker); err != nil {
			return false, err
		}
	}
	return len(markers) > 0, nil
}

func (v *Versions) removeMarker(ctx context.Context, key, marker string) (err error) {
	ctx, end := v.store.withTimeout(ctx, 0)
	defer end(&err)
	w := &attemptTracker{}
	in := &s3.DeleteObjectInput{Bucket: v.store.bucket, Key: &key, VersionId: &marker}
	if _, err := v.store.client.DeleteObject(ctx, in, callOptions(w)); err != nil {
		// Some stores report a missing version if an earlier attempt has removed it.
		if e := (call{ctx, "remove delete marker", key, writing}).fail(w, err); e.Kind != queue.KindNotFound {
			return e
		}
	}
	return nil
}

// history returns the ID of an object's last version and, unless that version is current, the IDs of its delete markers. It
// returns NotFound if the object has no version.
func (v *Versions) history(ctx context.Context, key string) (version string, markers []string, err error) {
	const op = "list object versions"
	if err := validateCall(ctx, op, key); err != nil {
		return "", nil, err
	}
	ctx, end := v.store.withTimeout(ctx, 0)
	defer end(&err)
	// The key comes first among the keys that begin with it, and its newest version comes first.
	in := &s3.ListObjectVersionsInput{Bucket: v.store.bucket, Prefix: &key, MaxKeys: aws.Int32(versionsPerPage)}
	for {
		w := &attemptTracker{}
		page, err := v.store.client.ListObjectVersions(ctx, in, callOptions(w))
		if err != nil {
			return "", nil, call{ctx, op, key, reading}.fail(w, err)
		}
		for _, marker := range page.DeleteMarkers {
			if aws.ToString(marker.Key) == key {
				markers = append(markers, aws.ToString(marker.VersionId))
			}
		}
		if len(page.Versions) > 0 && aws.ToString(page.Versions[0].Key) == key {
			if aws.ToBool(page.Versions[0].IsLatest) {
				markers = nil
			}
			return aws.ToString(page.Versions[0].VersionId), markers, nil
		}
		if !aws.ToBool(page.IsTruncated) || aws.ToString(page.NextKeyMarker) != key {
			return "", nil, &queue.Error{
				Op: op, Subject: key, Kind: queue.KindNotFound, Code: queue.CodeObjectNotFound,
				Message: "the bucket keeps no version of the object",
			}
		}
		in.KeyMarker, in.VersionIdMarker = page.NextKeyMarker, page.NextVersionIdMarker
	}
}
