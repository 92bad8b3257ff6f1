package s3blob

import (
	"cmp"
	"context"
	"strings"
	"sync/atomic"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/aws/retry"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/s3/types"

	"github.com/spillway-mq/spillway/internal/lib/stall"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// DefaultPartBytes is the default for Options.PartBytes. With it, most of the compactor's objects (8 MiB and up)
	// cost one request instead of four.
	DefaultPartBytes = 16 << 20
	// MinPartBytes is S3's minimum size for every part but the last.
	MinPartBytes = 5 << 20
	// MaxPartBytes bounds what a Put holds in memory.
	MaxPartBytes = 256 << 20

	// directoryBucket is the name suffix that identifies a directory bucket.
	directoryBucket = "--x-s3"

	// deleteBatch is the maximum number of keys in one DeleteObjects request.
	deleteBatch = 1000
)

// Options are the optional arguments of New.
type Options struct {
	// IDs chooses the keys of Create and the nonces of all writes; nil means random ones.
	IDs *queue.IDs
	// Clock dates presigned URLs; nil means time.Now.
	Clock queue.Clock
	// PartBytes is the maximum number of bytes that Put sends in one request and holds in memory. It ranges from
	// MinPartBytes to MaxPartBytes; 0 means DefaultPartBytes. Larger objects use a multipart upload.
	PartBytes int64
	// PresignClient signs presigned URLs, for its own endpoint; nil means the store's client. It sends no requests.
	PresignClient *s3.Client
	// FallbackChecksums supports stores that ignore CRC32C checksums, such as SeaweedFS. Every write then also has a
	// Content-MD5 header for the store to verify, and keeps the CRC32C in the object's metadata.
	FallbackChecksums bool
	// KMSKey is the key that every write names, presigned ones too. If it is empty, the bucket's default encryption applies.
	KMSKey string
	// StallTimeout replaces the deadline of Get, Overwrite, List and Delete, which assumes a fast link, with a limit on the time
	// without progress. The client must send its requests through stall.Do. 0 means the deadline of queue.StoreOperation.
	StallTimeout time.Duration
}

// Store implements blob.Store and blob.Presigner. Safe for concurrent use.
type Store struct {
	client      *s3.Client
	presigner   *s3.PresignClient
	credentials aws.CredentialsProvider
	bucket      *string
	ids         *queue.IDs
	clock       queue.Clock
	partBytes   int64
	kmsKey      string

	fallbackChecksums bool
	stallTimeout      time.Duration
	// version is the version ID that reads ask for. Only Versions sets it, for the reads of one object.
	version *string

	// mayListParts is set once the store has permitted ListParts.
	mayListParts atomic.Bool
}

var (
	_ blob.Store          = (*Store)(nil)
	_ blob.MultipartStore = (*Store)(nil)
	_ blob.Presigner      = (*Store)(nil)
)

// New returns a store for an existing bucket without sending a request. The client's Retryer controls retries, and its
// HTTP client controls the timeout of an attempt. New returns Invalid if bucket is empty or a directory bucket, or if
// an option is out of range.
func New(client *s3.Client, bucket string, opts Options) (*Store, error) {
	if bucket == "" {
		return nil, queue.Invalid("bucket", nil, "must not be empty")
	}
	if strings.HasSuffix(bucket, directoryBucket) {
		return nil, queue.Invalid("bucket", nil, "is a directory bucket (S3 Express One Zone), which does not list objects in order: use a general purpose one")
	}
	if opts.PartBytes == 0 {
		opts.PartBytes = DefaultPartBytes
	}
	if opts.PartBytes < MinPartBytes || opts.PartBytes > MaxPartBytes {
		return nil, queue.Invalid("part_bytes", nil, "must be %d to %d", MinPartBytes, MaxPartBytes)
	}
	if opts.IDs == nil {
		opts.IDs = queue.NewIDs(nil)
	}
	if opts.Clock == nil {
		opts.Clock = time.Now
	}
	if opts.PresignClient == nil {
		opts.PresignClient = client
	}
	return &Store{
		client: client, presigner: newPresignClient(opts.PresignClient, opts.Clock), credentials: client.Options().Credentials,
		bucket: aws.String(bucket), ids: opts.IDs, clock: opts.Clock, partBytes: opts.PartBytes, fallbackChecksums: opts.FallbackChecksums,
		kmsKey: opts.KMSKey, stallTimeout: opts.StallTimeout,
	}, nil
}

// withTimeout bounds a call that transfers size bytes.
func (s *Store) withTimeout(ctx context.Context, size int64) (_ context.Context, end func(*error)) {
	if s.stallTimeout > 0 {
		return stall.Watch(ctx, s.stallTimeout)
	}
	return queue.StoreOperation(ctx, size)
}

// callOptions returns the options for one SDK call, whose attempts w tracks.
func callOptions(w *attemptTracker) func(*s3.Options) {
	return func(o *s3.Options) {
		// Two writers raced for the key; S3 says to retry.
		o.Retryer = w.wrap(retry.AddWithErrorCodes(o.Retryer, codeConflict))
		// The driver sends and verifies checksums itself. The SDK would send them in a trailer, and it fails on stores
		// that respond to a ranged read with the checksum of the whole object.
		o.RequestChecksumCalculation = aws.RequestChecksumCalculationWhenRequired
		o.ResponseChecksumValidation = aws.ResponseChecksumValidationWhenRequired
		o.DisableLogOutputChecksumValidationSkipped = true
	}
}

// Head implements blob.Store.
func (s *Store) Head(ctx context.Context, key string) (blob.Info, error) {
	const op = "head object"
	if err := validateCall(ctx, op, key); err != nil {
		return blob.Info{}, err
	}
	head, err := s.head(ctx, op, key)
	return head.info, err
}

// validateCall returns an error if key is invalid or ctx is done.
func validateCall(ctx context.Context, op, key string) error {
	if err := blob.ValidateKey("key", key); err != nil {
		return err
	}
	return blob.Canceled(ctx, op, key)
}

// header is the result of HeadObject.
type header struct {
	info  blob.Info
	nonce string
}

// withSum returns h with the checksum that its writer knows, for a store that keeps none.
func (h header) withSum(sum uint32) header {
	h.info.CRC32C, h.info.UnknownCRC32C = sum, false
	return h
}

func (s *Store) head(ctx context.Context, op, key string) (_ header, err error) {
	ctx, end := queue.StoreOperation(ctx, 0)
	defer end(&err)
	w := &attemptTracker{}
	out, err := s.client.HeadObject(ctx, &s3.HeadObjectInput{
		Bucket: s.bucket, Key: &key, VersionId: s.version, ChecksumMode: types.ChecksumModeEnabled,
	}, callOptions(w))
	if err != nil {
		return header{}, call{ctx, op, key, reading}.fail(w, err)
	}
	h := header{nonce: out.Metadata[nonceName], info: blob.Info{
		Key: key, Size: aws.ToInt64(out.ContentLength), Modified: aws.ToTime(out.LastModified).UTC(),
		ContentType: storedType(out.ContentType),
	}}
	sum, known := storedSum(key, out.ChecksumCRC32C, out.Metadata)
	h.info.CRC32C, h.info.UnknownCRC32C = sum, !known
	return h, nil
}

// storedType returns an object's Content-Type. Some stores omit the header if the writer sent none.
func storedType(contentType *string) string {
	return cmp.Or(aws.ToString(contentType), blob.UnknownType)
}
