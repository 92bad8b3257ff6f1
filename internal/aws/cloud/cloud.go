// Package cloud opens the stores of a deployment in AWS: a DynamoDB table and an S3 bucket, with the
// credentials and the region that AWS programs usually take.
//
// Vocabulary: a deployment is one table and one bucket that belong together; an endpoint is an emulator's
// address in place of AWS (AWS_ENDPOINT_URL, as the SDK reads it).
//
// Invariants: opening makes no store call, so that functions start quickly; a wrong table shows as an error of Check or of the
// first call. The SDK's own retries are few and short: internal/engine/segment and the callers know better when to retry.
//
// Traps:
//   - Functions call New, not Open: that would link the SDK's search for credentials, and add a seventh to their
//     size.
//
// Non-goals: making tables and buckets (infra), reading an environment of our own.
package cloud

import (
	"context"
	"math/rand/v2"
	"net/http"
	"net/netip"
	"net/url"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/aws/retry"
	awshttp "github.com/aws/aws-sdk-go-v2/aws/transport/http"
	"github.com/aws/aws-sdk-go-v2/config"
	"github.com/aws/aws-sdk-go-v2/credentials/stscreds"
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
	// Attempts is how often the SDK sends a request at most, itself included: 1 to 10; 0 means 3.
	Attempts int
	// Region overrides that of the environment and the profile.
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
	// answerTimeout bounds the wait for the first byte of a response. DynamoDB's slowest take a fifth of it, and a second
	// request still has a chance within queue.StoreTimeout.
	answerTimeout = queue.StoreTimeout / 2
	// connections bounds the idle connections kept to one store.
	connections = 256
	// idle is how long an unused connection is kept. DynamoDB closes it after a minute, which a function that is frozen
	// meanwhile does not notice: its next request would be lost, and the outcome of a write unknown.
	idle = 45 * time.Second
	// firstDelay and lastDelay bound the wait before a retry.
	firstDelay = 25 * time.Millisecond
	lastDelay  = 200 * time.Millisecond
)

// Open prepares the stores of a deployment with the credentials, the region and the endpoints that AWS programs
// usually take. Errors: those of New; Invalid where no region is known; Denied where no configuration can be
// loaded.
func Open(ctx context.Context, c Config) (*Stores, error) {
	cfg, err := Load(ctx, c.Region)
	if err != nil {
		return nil, err
	}
	if cfg.Region == "" {
		return nil, queue.Invalid("region", nil, "is not known: give one, or set AWS_REGION")
	}
	if cache, ok := cfg.Credentials.(*aws.CredentialsCache); ok {
		cfg.Credentials = &longLived{cache: cache}
	}
	return New(cfg, c)
}

// Load finds the configuration that AWS programs usually take. An empty region is the environment's.
func Load(ctx context.Context, region string) (aws.Config, error) {
	cfg, err := config.LoadDefaultConfig(ctx, config.WithHTTPClient(HTTPClient()), config.WithRegion(region),
		config.WithAssumeRoleCredentialOptions(forAnHour))
	if err != nil {
		return cfg, &queue.Error{Op: "load AWS configuration", Kind: queue.KindDenied, Code: queue.CodeUnauthorized, Err: err}
	}
	return cfg, nil
}

// forAnHour assumes the role of a profile for an hour, the longest that every role allows, unless the profile says otherwise.
// The SDK's default is 15 minutes, and presigned URLs, which expire with the credentials, would expire early.
func forAnHour(o *stscreds.AssumeRoleOptions) {
	if o.Duration == 0 {
		o.Duration = time.Hour
	}
}

// New prepares the stores of a deployment with the caller's configuration; its HTTPClient should be HTTPClient's, its retryer
// is replaced. Errors: Invalid for a Config without names or out of range.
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
	cfg.Retryer = func() aws.Retryer { return retryer(c.Attempts) }
	objects, err := s3blob.New(s3.NewFromConfig(cfg, pathStyle(cfg)), c.Bucket, s3blob.Options{})
	if err != nil {
		return nil, err
	}
	return &Stores{
		Meta: dynamometa.New(dynamodb.NewFromConfig(cfg), c.Table, dynamometa.Options{}), Blob: objects, config: c,
	}, nil
}

// BucketOwner is for finding out whether the bucket is the table's: whoever deletes objects must have claimed it.
func (s *Stores) BucketOwner() *bucketowner.Stores {
	return &bucketowner.Stores{Meta: s.Meta, Blob: s.Blob, Clock: time.Now, Table: s.config.Table, Bucket: s.config.Bucket}
}

// retryer retries a throttled request as soon as any other. By default the SDK waits up to a second after the first and two
// after the second, while the callers, which can do something about it, do not know. Mostly a single partition is throttled,
// and accepts requests again within a second.
func retryer(attempts int) aws.Retryer {
	return retry.NewStandard(func(s *retry.StandardOptions) {
		s.MaxAttempts = attempts
		s.Backoff = retry.BackoffDelayerFunc(func(attempt int, _ error) (time.Duration, error) {
			d := min(firstDelay<<(attempt-1), lastDelay) // attempt is 1 to maxAttempts
			return d/2 + rand.N(d/2), nil                // #nosec G404 -- jitter needs no secrecy
		})
	})
}

// HTTPClient makes the client of the stores: many connections to each host, and a timeout for the first byte of a response.
func HTTPClient() *awshttp.BuildableClient {
	return awshttp.NewBuildableClient().WithTransportOptions(func(t *http.Transport) {
		t.MaxIdleConnsPerHost, t.MaxIdleConns, t.IdleConnTimeout = connections, 2*connections, idle
		t.ResponseHeaderTimeout = answerTimeout
	}).WithTimeout(0)
}

// pathStyle puts the bucket into the path if the endpoint is an IP address or localhost, which have no subdomains.
func pathStyle(cfg aws.Config) func(*s3.Options) {
	return func(o *s3.Options) {
		endpoint := o.BaseEndpoint
		if endpoint == nil {
			endpoint = cfg.BaseEndpoint
		}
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
