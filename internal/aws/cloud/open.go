//go:build !nocredentialchain

package cloud

import (
	"context"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/config"
	"github.com/aws/aws-sdk-go-v2/credentials/stscreds"

	"github.com/spillway-mq/spillway/internal/aws/transient"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Open returns the stores of a deployment, using the standard AWS credentials, region and endpoints. Besides the errors
// of New, it returns Invalid if no region is known and Denied if the configuration cannot be loaded.
func Open(ctx context.Context, c Config) (*Stores, error) {
	cfg, err := Load(ctx, c.Region)
	if err != nil {
		return nil, err
	}
	if cfg.Region == "" {
		return nil, queue.Invalid("region", nil, "is unknown: specify one, or set AWS_REGION")
	}
	if cache, ok := cfg.Credentials.(*aws.CredentialsCache); ok {
		cfg.Credentials = &longLived{cache: cache}
	}
	return New(cfg, c)
}

// Load loads the standard AWS configuration. If region is empty, it comes from the environment.
func Load(ctx context.Context, region string) (aws.Config, error) {
	cfg, err := config.LoadDefaultConfig(ctx, config.WithHTTPClient(HTTPClient()), config.WithRegion(region),
		config.WithAssumeRoleCredentialOptions(assumeRoleForAnHour))
	if err != nil {
		return cfg, &queue.Error{Op: "load AWS configuration", Kind: queue.KindDenied, Code: queue.CodeUnauthorized, Err: err}
	}
	return transient.TrackCredentials(cfg), nil
}

// assumeRoleForAnHour sets the session duration of an assumed role to one hour, the longest that every role allows,
// unless the profile sets a duration. With the SDK's default of 15 minutes, presigned URLs would expire early, because
// they expire with the credentials.
func assumeRoleForAnHour(o *stscreds.AssumeRoleOptions) {
	if o.Duration == 0 {
		o.Duration = time.Hour
	}
}
