//go:build !nocredentialchain

package backupbucket

import (
	"context"

	"github.com/spillway-mq/spillway/internal/aws/cloud"
	"github.com/spillway-mq/spillway/internal/store/bucketbackup"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// explainingBucket replaces the errors of the SDK with short ones that say what to do, because operators read them in
// spillway status and in the log.
type explainingBucket struct {
	bucket    bucketbackup.Bucket
	name, url string
}

// String returns the normalized URL.
func (b explainingBucket) String() string { return b.url }

func (b explainingBucket) Put(ctx context.Context, name string, data []byte) error {
	return cloud.ExplainBucketError(b.bucket.Put(ctx, name, data), "write to bucket", b.name)
}

func (b explainingBucket) Get(ctx context.Context, name string) ([]byte, error) {
	data, err := b.bucket.Get(ctx, name)
	if err == nil || queue.Is(err, queue.KindNotFound) {
		return data, err
	}
	err = cloud.ExplainBucketError(err, "read from bucket", b.name)
	if queue.Is(err, queue.KindNotFound) { // callers must not take a missing bucket for a gap in the backup
		return nil, &queue.Error{Kind: queue.KindInternal, Message: err.Error()}
	}
	return nil, err
}

func (b explainingBucket) List(ctx context.Context, prefix string) ([]string, error) {
	names, err := b.bucket.List(ctx, prefix)
	return names, cloud.ExplainBucketError(err, "list bucket", b.name)
}

func (b explainingBucket) Delete(ctx context.Context, names ...string) error {
	return cloud.ExplainBucketError(b.bucket.Delete(ctx, names...), "delete from bucket", b.name)
}
