package s3blob

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/s3/types"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// abortTimeout bounds the removal of the parts of an upload that failed.
const abortTimeout = 10 * time.Second

// upload is a multipart upload. The object is not visible until the upload is complete.
type upload struct {
	store *Store
	object
	id    string
	parts []types.CompletedPart
	// verified is set if the checksums of the parts combine to that of the object.
	verified bool
}

// putParts uploads first and then the rest of in as a multipart upload. The returned header is empty unless the outcome
// had to be resolved with HeadObject.
func (s *Store) putParts(ctx context.Context, o object, in *partReader, first []byte) (header, error) {
	up := &upload{store: s, object: o}
	if err := up.start(ctx, s.metadata(o), ""); err != nil {
		return header{}, err
	}
	err := up.sendAll(ctx, in, first)
	if err == nil {
		var h header
		if h, err = up.complete(ctx); err == nil {
			return h, nil
		}
	}
	// Abort even if the outcome is unknown: a completed upload is unaffected, and an incomplete one must not remain.
	// The call may have failed because its context ended. If the abort fails, the bucket's lifecycle rule removes the parts.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), abortTimeout)
	defer cancel()
	_ = up.abort(ctx)
	return header{}, err
}

func (up *upload) start(ctx context.Context, metadata map[string]string, contentType string) (err error) {
	ctx, end := queue.StoreOperation(ctx, 0)
	defer end(&err)
	in := &s3.CreateMultipartUploadInput{
		Bucket: up.store.bucket, Key: &up.key, Metadata: metadata,
		// Some stores guess a type if the request has none.
		ContentType: aws.String(cmp.Or(contentType, blob.UnknownType)),
		// Request a full-object checksum instead of a composite one, because that is what all other code computes.
		ChecksumAlgorithm: types.ChecksumAlgorithmCrc32c, ChecksumType: types.ChecksumTypeFullObject,
	}
	in.ServerSideEncryption, in.SSEKMSKeyId = Encryption(up.store.kmsKey)
	w := &attemptTracker{}
	out, err := up.store.client.CreateMultipartUpload(ctx, in, callOptions(w))
	if err == nil && aws.ToString(out.UploadId) == "" {
		err = errors.New("the response has no upload ID: it is not from S3")
	}
	if err != nil {
		// This call cannot create an object whatever its outcome, so it counts as reading.
		return call{ctx, up.op, up.key, reading}.fail(w, err)
	}
	up.id = *out.UploadId
	return nil
}

// sendAll uploads the parts sequentially, so that only one is in memory. It sets the object's size and checksum.
func (up *upload) sendAll(ctx context.Context, in *partReader, part []byte) error {
	buf := part
	var combined uint32
	for {
		stored, err := up.send(ctx, len(up.parts)+1, part)
		if err != nil {
			return err
		}
		up.parts = append(up.parts, stored)
		up.size += int64(len(part))
		sum, _ := parseSum(stored.ChecksumCRC32C)
		combined = blob.CombineCRC32C(combined, sum, int64(len(part)))
		if in.left == 0 {
			up.sum = in.Sum()
			up.verified = combined == up.sum
			return nil
		}
		if part, err = in.next(buf); err != nil {
			return err
		}
	}
}

func (up *upload) send(ctx context.Context, number int, part []byte) (_ types.CompletedPart, err error) {
	ctx, end := queue.StoreOperation(ctx, int64(len(part)))
	defer end(&err)
	if err := blob.Canceled(ctx, up.op, up.key); err != nil {
		return types.CompletedPart{}, err
	}
	in := &s3.UploadPartInput{
		Bucket: up.store.bucket, Key: &up.key, UploadId: &up.id, PartNumber: aws.Int32(int32(number)),
		Body: bytes.NewReader(part), ContentLength: aws.Int64(int64(len(part))),
		ChecksumAlgorithm: types.ChecksumAlgorithmCrc32c, ChecksumCRC32C: formatSum(blob.CRC32C(part)), ContentMD5: up.store.contentMD5(part),
	}
	w := &attemptTracker{}
	out, err := up.store.client.UploadPart(ctx, in, callOptions(w))
	if err == nil {
		err = w.requireETag(out.ETag)
	}
	if err != nil {
		// Uploading a part is idempotent and has no visible effect, so it counts as reading.
		return types.CompletedPart{}, call{ctx, up.op, up.key, reading}.fail(w, err)
	}
	return types.CompletedPart{PartNumber: in.PartNumber, ETag: out.ETag, ChecksumCRC32C: in.ChecksumCRC32C}, nil
}

// complete makes the object visible. The returned header is empty unless the outcome had to be resolved with HeadObject.
func (up *upload) complete(ctx context.Context) (_ header, err error) {
	ctx, end := queue.StoreOperation(ctx, up.size)
	defer end(&err)
	if err := blob.Canceled(ctx, up.op, up.key); err != nil {
		return header{}, err
	}
	in := s3.CompleteMultipartUploadInput{
		Bucket: up.store.bucket, Key: &up.key, UploadId: &up.id, IfNoneMatch: aws.String(noneMatch),
		MultipartUpload: &types.CompletedMultipartUpload{Parts: up.parts},
		ChecksumCRC32C:  formatSum(up.sum), ChecksumType: types.ChecksumTypeFullObject, MpuObjectSize: &up.size,
	}
	w := &attemptTracker{}
	out, err := up.store.client.CompleteMultipartUpload(ctx, &in, callOptions(w), withoutConflictRetries)
	if up.verified && isChecksumMismatch(err) {
		// The checksum is right, so the store has compared it with a composite one, as MiniStack does. The checksums of the
		// parts protect the same bytes.
		in.ChecksumCRC32C, in.ChecksumType = nil, ""
		out, err = up.store.client.CompleteMultipartUpload(ctx, &in, callOptions(w), withoutConflictRetries)
	}
	if err == nil {
		err = w.requireETag(out.ETag)
	}
	if err == nil {
		return header{}, nil
	}
	return up.store.resolve(ctx, up.object, w, err)
}

// withoutConflictRetries is for completions. After a conflict, S3 never completes that upload: a new one must be started.
func withoutConflictRetries(o *s3.Options) {
	if inner, ok := o.Retryer.(aws.RetryerV2); ok {
		o.Retryer = conflictIsFinal{inner}
	}
}

type conflictIsFinal struct{ aws.RetryerV2 }

// IsErrorRetryable asks the inner retryer first, because that must see every failed attempt.
func (r conflictIsFinal) IsErrorRetryable(err error) bool {
	return r.RetryerV2.IsErrorRetryable(err) && !isConflict(err)
}

// abort removes the parts. It succeeds if the upload is not in progress.
func (up *upload) abort(ctx context.Context) (err error) {
	ctx, end := queue.StoreOperation(ctx, 0)
	defer end(&err)
	w := &attemptTracker{}
	_, err = up.store.client.AbortMultipartUpload(ctx, &s3.AbortMultipartUploadInput{
		Bucket: up.store.bucket, Key: &up.key, UploadId: &up.id,
	}, callOptions(w))
	if err == nil || isUploadGone(err) {
		return nil
	}
	return call{ctx, up.op, up.key, writing}.fail(w, err)
}
