// Package cloud opens the stores of an AWS deployment, a DynamoDB table and an S3 bucket, with the standard AWS
// credentials and region. AWS_ENDPOINT_URL selects an emulator.
//
// Opening makes no store call, so that functions start quickly; a wrong table surfaces as an error from Check or from
// the first call. The SDK's retries are few and short, because internal/core/segment and other callers know better
// when to retry.
//
// Lambda functions call New. Their build tag nocredentialchain excludes Open, Load and OpenBucket, because merely
// importing the SDK's credential chain links the initializers of the STS, SSO and sign-in clients.
package cloud

import (
	"cmp"
	"math/rand/v2"
	"net/http"
	"net/netip"
	"net/url"
	"path"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/aws/retry"
	awshttp "github.com/aws/aws-sdk-go-v2/aws/transport/http"
	"github.com/aws/aws-sdk-go-v2/service/dynamodb"
	"github.com/aws/aws-sdk-go-v2/service/s3"

	"github.com/spillway-mq/spillway/internal/store/blob/s3blob"
	"github.com/spillway-mq/spillway/internal/store/bucketowner"
	"github.com/spillway-mq/spillway/internal/store/meta/dynamometa"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Config names a deployment.
type Config struct {
	// Table and Bucket are required.
	Table, Bucket string
	// KMSKey is the ARN of the key that every write to the bucket names. If it is empty, the bucket's default encryption applies.
	KMSKey string
	// Attempts is the maximum number of attempts per request, including the first: 1 to 10; 0 means 3.
	Attempts int
	// Region overrides the region from the environment and the profile.
	Region string
}

// Stores are a deployment's stores. Both are safe for concurrent use.
type Stores struct {
	Meta *dynamometa.Store
	// Blob is a blob.Presigner, too.
	Blob *s3blob.Store

	config Config
}

const (
	defaultAttempts = 3
	maxAttempts     = 10
	// responseTimeout bounds the wait for the first byte of a response. DynamoDB's slowest responses take a fifth of
	// it, and it leaves time for a second attempt within queue.StoreTimeout.
	responseTimeout = queue.StoreTimeout / 2
	// connections bounds the idle connections kept to one store.
	connections = 256
	// idleTimeout is how long an unused connection is kept. DynamoDB closes it after a minute, which a frozen function
	// does not notice: its next request would be lost, leaving the outcome of a write unknown.
	idleTimeout = 45 * time.Second
	// firstDelay and lastDelay bound the wait before a retry.
	firstDelay = 25 * time.Millisecond
	lastDelay  = 200 * time.Millisecond
)

// New returns the stores of a deployment, using the caller's configuration. cfg.HTTPClient should come from HTTPClient;
// the retryer is replaced. New returns Invalid if c lacks a name or has a value out of range.
func New(cfg aws.Config, c Config) (*Stores, error) {
	switch {
	case c.Table == "":
		return nil, queue.Invalid("table", nil, "is empty")
	case c.Bucket == "":
		return nil, queue.Invalid("bucket", nil, "is empty")
	case c.Attempts == 0:
		c.Attempts = defaultAttempts
	case c.Attempts < 1 || c.Attempts > maxAttempts:
		return nil, queue.Invalid("attempts", maxAttempts, "must be 1 to %d", maxAttempts)
	}
	c.Region = cfg.Region
	cfg.Retryer = func() aws.Retryer { return retryer(c.Attempts) }
	objects, err := s3blob.New(S3Client(cfg), c.Bucket, s3blob.Options{KMSKey: c.KMSKey})
	if err != nil {
		return nil, err
	}
	return &Stores{
		Meta: dynamometa.New(dynamodb.NewFromConfig(cfg), c.Table, dynamometa.Options{}), Blob: objects, config: c,
	}, nil
}

// S3Client returns a client of S3, or of the emulator at cfg's endpoint.
func S3Client(cfg aws.Config) *s3.Client { return s3.NewFromConfig(cfg, pathStyle(cfg)) }

// BucketOwner returns the checker that verifies that the bucket belongs to the table. A process must claim the bucket
// before it deletes objects.
func (s *Stores) BucketOwner() *bucketowner.Stores {
	flags := "--aws --table " + s.config.Table + " --bucket " + s.config.Bucket + " --region " + s.config.Region
	if s.config.KMSKey != "" {
		flags += " --kms-key " + s.config.KMSKey
	}
	return &bucketowner.Stores{
		Meta: s.Meta, Blob: s.Blob, Table: s.config.Table, Bucket: s.config.Bucket, Flags: flags,
		// The monotonic clock stops while Lambda freezes a process.
		Clock:    func() time.Time { return time.Now().Round(0) },
		Identity: bucketowner.Identity{Name: "table " + path.Base(s.config.Table) + " in " + s.config.Region}, // Table may be an ARN
	}
}

// retryer retries throttled requests as quickly as any others. By default the SDK waits up to one second and then up to
// two, which hides the throttling from callers that could react to it. Usually only one partition is throttled, and it
// recovers within a second.
func retryer(attempts int) aws.Retryer {
	return retry.NewStandard(func(s *retry.StandardOptions) {
		s.MaxAttempts = attempts
		s.Backoff = retry.BackoffDelayerFunc(func(attempt int, _ error) (time.Duration, error) {
			d := min(firstDelay<<(attempt-1), lastDelay) // attempt is 1 to maxAttempts
			return d/2 + rand.N(d/2), nil                // #nosec G404 -- jitter needs no secrecy
		})
	})
}

// HTTPClient returns an HTTP client for the stores, with many idle connections per host and a response header timeout.
func HTTPClient() *awshttp.BuildableClient {
	return awshttp.NewBuildableClient().WithTransportOptions(func(t *http.Transport) {
		t.MaxIdleConnsPerHost, t.MaxIdleConns, t.IdleConnTimeout = connections, 2*connections, idleTimeout
		t.ResponseHeaderTimeout = responseTimeout
	}).WithTimeout(0)
}

// pathStyle puts the bucket into the path if the endpoint is an IP address or localhost, which have no subdomains.
func pathStyle(cfg aws.Config) func(*s3.Options) {
	return func(o *s3.Options) {
		endpoint := cmp.Or(o.BaseEndpoint, cfg.BaseEndpoint)
		if endpoint == nil {
			return
		}
		u, err := url.Parse(*endpoint)
		if err != nil {
			return
		}
		_, ip := netip.ParseAddr(u.Hostname())
		o.UsePathStyle = ip == nil || u.Hostname() == "localhost"
	}
}
