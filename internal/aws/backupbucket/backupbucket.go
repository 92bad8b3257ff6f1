//go:build !nocredentialchain

// Package backupbucket keeps the files of a continuous backup in a bucket of Amazon S3 or of a compatible store.
//
// It uses no conditional request, so it also works on stores that cannot hold a deployment's objects, such as Garage. Retries,
// timeouts and checksums are those of package s3blob, so a prefix must be a valid object key. Errors are those of
// cloud.ExplainBucketError.
package backupbucket

import (
	"context"
	"regexp"
	"strings"

	"github.com/spillway-mq/spillway/internal/aws/cloud"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/blob/s3blob"
	"github.com/spillway-mq/spillway/internal/store/bucketbackup"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Scheme begins the URL of a backup.
const Scheme = "s3://"

// maxPrefixBytes leaves room in a key for the names of the backup's files.
const maxPrefixBytes = blob.MaxKeyBytes - 128

// bucketName also accepts the upper case and underscores of old buckets and of other stores.
var bucketName = regexp.MustCompile(`^[a-zA-Z0-9][a-zA-Z0-9._-]*$`)

const maxBucketName = 255

type bucket struct {
	store *s3blob.Store
	// prefix is empty or ends with a slash.
	prefix string
}

// Open returns the backup at url, which is s3://BUCKET or s3://BUCKET/PREFIX. It ignores config.Name, and sends no request to
// the store. Its errors are those of cloud.OpenBucket, and Invalid for a malformed URL.
func Open(ctx context.Context, url string, config cloud.BucketConfig) (bucketbackup.Bucket, error) {
	name, prefix, err := parseURL(url)
	if err != nil {
		return nil, err
	}
	config.Name, config.Backup = name, true
	store, err := cloud.OpenBucket(ctx, config)
	if err != nil {
		return nil, err
	}
	return explainingBucket{&bucket{store: store, prefix: prefix}, name, formatURL(name, prefix)}, nil
}

// formatURL returns the normalized URL, which has no trailing slash.
func formatURL(name, prefix string) string { return strings.TrimSuffix(Scheme+name+"/"+prefix, "/") }

// parseURL omits the URL from its errors, because a malformed one might contain credentials.
func parseURL(url string) (name, prefix string, _ error) {
	rest, isS3 := strings.CutPrefix(url, Scheme)
	name, prefix, _ = strings.Cut(rest, "/")
	if !isS3 || len(name) > maxBucketName || !bucketName.MatchString(name) {
		return "", "", queue.Invalid("backup URL", nil, "must be s3://BUCKET or s3://BUCKET/PREFIX, without credentials, an endpoint or a query")
	}
	if prefix == "" {
		return name, "", nil
	}
	prefix = strings.TrimSuffix(prefix, "/")
	const field = "prefix of the backup URL"
	if len(prefix) > maxPrefixBytes {
		return "", "", queue.Invalid(field, maxPrefixBytes, "must have at most %d bytes", maxPrefixBytes)
	}
	return name, prefix + "/", blob.ValidateKey(field, prefix)
}

func (b *bucket) Put(ctx context.Context, name string, data []byte) error {
	return b.store.Overwrite(ctx, b.prefix+name, data)
}

func (b *bucket) Get(ctx context.Context, name string) ([]byte, error) {
	return b.store.Get(ctx, b.prefix+name, blob.Span{}, nil)
}

func (b *bucket) List(ctx context.Context, prefix string) ([]string, error) {
	var names []string
	for object, err := range blob.Objects(ctx, b.store, b.prefix+prefix) {
		if err != nil {
			return nil, err
		}
		names = append(names, strings.TrimPrefix(object.Key, b.prefix))
	}
	return names, nil
}

func (b *bucket) Delete(ctx context.Context, names ...string) error {
	keys := make([]string, len(names))
	for i, name := range names {
		keys[i] = b.prefix + name
	}
	return b.store.Delete(ctx, keys...)
}
