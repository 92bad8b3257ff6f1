//go:build !nocredentialchain

package cloud

import (
	"context"
	"errors"
	"net/http"
	"net/url"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	awshttp "github.com/aws/aws-sdk-go-v2/aws/transport/http"
	"github.com/aws/aws-sdk-go-v2/credentials/ec2rolecreds"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	smithyhttp "github.com/aws/smithy-go/transport/http"

	"github.com/spillway-mq/spillway/internal/aws/transient"
	"github.com/spillway-mq/spillway/internal/lib/stall"
	"github.com/spillway-mq/spillway/internal/store/blob/s3blob"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// BucketConfig names a bucket of Amazon S3 or of a compatible store.
type BucketConfig struct {
	// Name is required.
	Name string
	// Region overrides the region from the environment and the profile. A custom endpoint needs none.
	Region string
	// Endpoint is the URL of the store, such as "http://minio:9000". If it is empty, the endpoint is the one in
	// AWS_ENDPOINT_URL, or else Amazon S3.
	Endpoint string
	// PublicEndpoint is the URL at which clients reach the store, if it differs from Endpoint. Presigned URLs are signed
	// for it, and the server never connects to it.
	PublicEndpoint string
	// PathStyle puts the bucket's name into the path of URLs (true) or into the host name (false). If it is nil, Endpoint
	// and PublicEndpoint use path style, and AWS_ENDPOINT_URL does so only if its host is an IP address or localhost.
	PathStyle *bool
	// Backup is set for the bucket of a continuous backup. It may be behind a slow link, and no client waits for it, so a request
	// times out only when it makes no progress.
	Backup bool
}

const (
	// defaultRegion signs the requests to a custom endpoint. Stores without regions accept it.
	defaultRegion = "us-east-1"
	// instanceRoleTimeout bounds the wait for the credentials of an EC2 instance's role. Outside EC2 nothing responds.
	instanceRoleTimeout = 2 * time.Second
	// backupStallTimeout is how long a request for a backup may make no progress. Package stall extends it during a transfer.
	backupStallTimeout = 20 * time.Second
)

// OpenBucket returns the store for a bucket, using the standard AWS credentials. It sends no request to the store: call
// CheckBucket, and s3blob.Probe before writing. It returns Invalid for a wrong setting, Denied if there are no credentials,
// and Unavailable if their provider is throttled.
func OpenBucket(ctx context.Context, c BucketConfig) (*s3blob.Store, error) {
	if err := c.Validate(); err != nil {
		return nil, err
	}
	cfg, err := Load(ctx, c.Region)
	if err != nil {
		return nil, err
	}
	return newBucket(ctx, cfg, c)
}

func newBucket(ctx context.Context, cfg aws.Config, c BucketConfig) (_ *s3blob.Store, err error) {
	cfg.Retryer = func() aws.Retryer { return retryer(defaultAttempts) }
	options := s3.NewFromConfig(cfg, pathStyle(cfg), c.addressing(c.Endpoint)).Options()
	if options.Region == "" {
		if options.BaseEndpoint == nil {
			return nil, queue.Invalid("region", nil, "is unknown: specify one, or set AWS_REGION")
		}
		options.Region = defaultRegion
	}
	if options.Credentials, err = requireCredentials(ctx, cfg.Credentials, c.Name); err != nil {
		return nil, err
	}
	storeOptions := s3blob.Options{
		PresignClient:     s3.New(options, c.addressing(c.PublicEndpoint)),
		FallbackChecksums: options.BaseEndpoint != nil,
	}
	if c.Backup {
		options.HTTPClient, storeOptions.StallTimeout = reportingProgress(options.HTTPClient), backupStallTimeout
	}
	return s3blob.New(s3.New(options, compatibleRequests(c.Backup)), c.Name, storeOptions)
}

// reportingProgress returns a client that leaves timeouts to package stall. The timeouts that it removes would expire while an
// upload is still draining from the socket's buffer.
func reportingProgress(client s3.HTTPClient) s3.HTTPClient {
	if buildable, ok := client.(*awshttp.BuildableClient); ok {
		client = buildable.WithReadTimeout(0).WithTransportOptions(func(t *http.Transport) {
			t.ResponseHeaderTimeout, t.TLSHandshakeTimeout = 0, backupStallTimeout
		})
	}
	return smithyhttp.ClientDoFunc(func(r *http.Request) (*http.Response, error) { return stall.Do(r, client.Do) })
}

// Validate returns Invalid if the name is missing or an endpoint is malformed.
func (c BucketConfig) Validate() error {
	if c.Name == "" {
		return queue.Invalid("bucket", nil, "is empty")
	}
	if err := validateEndpoint("bucket-endpoint", c.Endpoint); err != nil {
		return err
	}
	return validateEndpoint("bucket-public-endpoint", c.PublicEndpoint)
}

// validateEndpoint accepts "" and HTTP URLs. The error omits the value, which might contain a password.
func validateEndpoint(field, endpoint string) error {
	if endpoint == "" {
		return nil
	}
	u, err := url.Parse(endpoint)
	if err != nil || u.Scheme != "http" && u.Scheme != "https" || u.Hostname() == "" || u.User != nil || u.RawQuery != "" || u.Fragment != "" {
		return queue.Invalid(field, nil, "must be a URL such as https://storage.example.com:9000, without credentials or a query")
	}
	return nil
}

// addressing directs a client to endpoint, unless that is empty, and applies PathStyle.
func (c BucketConfig) addressing(endpoint string) func(*s3.Options) {
	return func(o *s3.Options) {
		if endpoint != "" {
			o.BaseEndpoint, o.UsePathStyle = &endpoint, true
		}
		if c.PathStyle != nil {
			o.UsePathStyle = *c.PathStyle
		}
	}
}

// requireCredentials retrieves credentials once, so that their absence is reported before the first request. It returns
// the provider that the store should use.
func requireCredentials(ctx context.Context, provider aws.CredentialsProvider, bucket string) (aws.CredentialsProvider, error) {
	const op = "open bucket"
	lookup, message := ctx, "the credentials could not be retrieved"
	// The SDK falls back to the instance's role if no other source is configured.
	fallback := aws.IsCredentialsProvider(provider, (*ec2rolecreds.Provider)(nil))
	if fallback {
		var cancel context.CancelFunc
		lookup, cancel = context.WithTimeout(ctx, instanceRoleTimeout)
		defer cancel()
		message = "no credentials were found: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AWS_PROFILE"
	}
	if cache, ok := provider.(*aws.CredentialsCache); ok {
		provider = &longLived{cache: cache}
	}
	_, err := provider.Retrieve(lookup)
	switch {
	case err == nil:
		return provider, nil
	case ctx.Err() != nil:
		return nil, &queue.Error{Op: op, Subject: bucket, Kind: queue.KindCanceled, Err: ctx.Err()}
	case errors.Is(err, transient.ErrCredentials):
		return nil, &queue.Error{Op: op, Subject: bucket, Kind: queue.KindUnavailable, Message: transient.Describe(err)}
	case fallback:
		err = nil // an error about EC2 would mislead users who are not on it
	}
	return nil, &queue.Error{Op: op, Subject: bucket, Kind: queue.KindDenied, Code: queue.CodeUnauthorized, Message: message, Err: err}
}
