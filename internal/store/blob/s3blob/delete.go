package s3blob

import (
	"context"
	"net/http"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/s3/types"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Delete implements blob.Store.
func (s *Store) Delete(ctx context.Context, keys ...string) error {
	const op = "delete objects"
	for _, key := range keys {
		if err := blob.ValidateKey("key", key); err != nil {
			return err
		}
	}
	for len(keys) > 0 {
		if err := blob.Canceled(ctx, op, ""); err != nil {
			return err
		}
		n := min(len(keys), deleteBatch)
		err := s.deleteChunk(call{ctx, op, keys[0], writing}, keys[:n])
		if lacksBulkDelete(err) {
			return s.deleteEach(ctx, keys)
		}
		if err != nil {
			return err
		}
		keys = keys[n:]
	}
	return nil
}

func (s *Store) deleteChunk(c call, keys []string) (err error) {
	ctx, end := s.withTimeout(c.ctx, 0)
	defer end(&err)
	c.ctx = ctx
	ids := make([]types.ObjectIdentifier, len(keys))
	for i := range keys {
		ids[i].Key = &keys[i]
	}
	w := &attemptTracker{}
	out, err := s.client.DeleteObjects(ctx, &s3.DeleteObjectsInput{
		Bucket: s.bucket, Delete: &types.Delete{Objects: ids, Quiet: aws.Bool(true)},
	}, callOptions(w))
	if err != nil {
		return c.fail(w, err)
	}
	for i := range out.Errors {
		if keyErr := &out.Errors[i]; aws.ToString(keyErr.Code) != codeNoSuchKey {
			return c.partialDeleteError(keyErr, len(out.Errors), len(keys))
		}
	}
	return nil
}

// lacksBulkDelete recognizes a store without DeleteObjects. Google Cloud Storage added it late, and used status 400 until then.
func lacksBulkDelete(err error) bool {
	status, code := statusOf(err)
	return status == http.StatusNotImplemented || status == http.StatusMethodNotAllowed || code == "NotImplemented" || code == "InvalidArgument"
}

func (s *Store) deleteEach(ctx context.Context, keys []string) error {
	for _, key := range keys {
		// Unlike S3, Google's and Oracle's stores may report a missing key.
		if err := s.deleteOne(ctx, key); err != nil && !queue.Is(err, queue.KindNotFound) {
			return err
		}
	}
	return nil
}

func (s *Store) deleteOne(ctx context.Context, key string) (err error) {
	ctx, end := s.withTimeout(ctx, 0)
	defer end(&err)
	w := &attemptTracker{}
	if _, err := s.client.DeleteObject(ctx, &s3.DeleteObjectInput{Bucket: s.bucket, Key: &key}, callOptions(w)); err != nil {
		return call{ctx, "delete object", key, writing}.fail(w, err)
	}
	return nil
}
