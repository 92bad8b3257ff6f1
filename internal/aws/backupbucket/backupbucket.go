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
	"sync/atomic"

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

// bucket replaces the errors of the SDK with short ones that say what to do, because operators read them in
// spillway status and in the log.
type bucket struct {
	config cloud.BucketConfig
	// prefix is empty or ends with a slash.
	prefix string
	store  atomic.Pointer[s3blob.Store] // nil until open succeeds
}

// Open returns the backup at url, which is s3://BUCKET or s3://BUCKET/PREFIX. It ignores config.Name, and sends no request to
// the store. Its errors are those of cloud.OpenBucket, and Invalid for a malformed URL.
func Open(ctx context.Context, url string, config cloud.BucketConfig) (bucketbackup.Bucket, error) {
	b, err := newBucket(url, config)
	if err != nil {
		return nil, err
	}
	if _, err := b.open(ctx); err != nil {
		return nil, err
	}
	return b, nil
}

// OpenLazily is Open for a server, which must start and reload while the provider of its credentials is down. It only validates
// its arguments. The other errors of Open come from the requests, each of which tries to open the bucket until one succeeds.
func OpenLazily(url string, config cloud.BucketConfig) (bucketbackup.Bucket, error) {
	b, err := newBucket(url, config)
	if err != nil {
		return nil, err
	}
	return b, nil
}

func newBucket(url string, config cloud.BucketConfig) (*bucket, error) {
	name, prefix, err := parseURL(url)
	if err != nil {
		return nil, err
	}
	config.Name, config.Backup = name, true
	return &bucket{config: config, prefix: prefix}, config.Validate()
}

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

// String returns the normalized URL, which has no trailing slash.
func (b *bucket) String() string { return strings.TrimSuffix(Scheme+b.config.Name+"/"+b.prefix, "/") }

// open takes no lock, so that each caller's context bounds its wait. Opening twice is harmless.
func (b *bucket) open(ctx context.Context) (*s3blob.Store, error) {
	if store := b.store.Load(); store != nil {
		return store, nil
	}
	store, err := cloud.OpenBucket(ctx, b.config)
	if err == nil {
		b.store.Store(store)
	}
	return store, err
}

func (b *bucket) Put(ctx context.Context, name string, data []byte) error {
	store, err := b.open(ctx)
	if err != nil {
		return err
	}
	return cloud.ExplainBucketError(store.Overwrite(ctx, b.prefix+name, data), "write to bucket", b.config.Name)
}

func (b *bucket) Get(ctx context.Context, name string) ([]byte, error) {
	store, err := b.open(ctx)
	if err != nil {
		return nil, err
	}
	data, err := store.Get(ctx, b.prefix+name, blob.Span{}, nil)
	if err == nil || queue.Is(err, queue.KindNotFound) {
		return data, err
	}
	err = cloud.ExplainBucketError(err, "read from bucket", b.config.Name)
	if queue.Is(err, queue.KindNotFound) { // callers must not take a missing bucket for a gap in the backup
		return nil, &queue.Error{Kind: queue.KindInternal, Message: err.Error()}
	}
	return nil, err
}

func (b *bucket) List(ctx context.Context, prefix string) ([]string, error) {
	store, err := b.open(ctx)
	if err != nil {
		return nil, err
	}
	var names []string
	for object, err := range blob.Objects(ctx, store, b.prefix+prefix) {
		if err != nil {
			return nil, cloud.ExplainBucketError(err, "list bucket", b.config.Name)
		}
		names = append(names, strings.TrimPrefix(object.Key, b.prefix))
	}
	return names, nil
}

func (b *bucket) Delete(ctx context.Context, names ...string) error {
	store, err := b.open(ctx)
	if err != nil {
		return err
	}
	keys := make([]string, len(names))
	for i, name := range names {
		keys[i] = b.prefix + name
	}
	return cloud.ExplainBucketError(store.Delete(ctx, keys...), "delete from bucket", b.config.Name)
}
