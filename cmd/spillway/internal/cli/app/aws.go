package app

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"net/url"

	"github.com/aws/aws-sdk-go-v2/aws"
	awsconfig "github.com/aws/aws-sdk-go-v2/config"

	"github.com/spillway-mq/spillway/internal/aws/transient"
	"github.com/spillway-mq/spillway/internal/config/exit"
)

// AWSConfig loads the default AWS configuration: AWS_PROFILE, AWS_ACCESS_KEY_ID, SSO, container and instance roles. It
// sends no request. A non-empty region overrides the configured one.
func AWSConfig(ctx context.Context, region string) (aws.Config, error) {
	var options []func(*awsconfig.LoadOptions) error
	if region != "" {
		options = append(options, awsconfig.WithRegion(region))
	}
	cfg, err := awsconfig.LoadDefaultConfig(ctx, options...)
	var profile awsconfig.SharedConfigProfileNotExistError
	switch {
	case errors.As(err, &profile):
		return cfg, exit.Usagef("AWS profile %q not found; list the profiles with: aws configure list-profiles", profile.Profile)
	case err != nil:
		return cfg, fmt.Errorf("AWS configuration: %w", err)
	}
	return transient.TrackCredentials(cfg), nil
}

// DefaultStack is the stack name that `make deploy` uses.
const DefaultStack = "Spillway"

// Emulator reports whether the AWS endpoint is overridden, and whether its host needs path-style bucket addressing.
func Emulator(base *string) (emulated, pathStyle bool) {
	if base == nil {
		return false, false
	}
	u, err := url.Parse(*base)
	if err != nil {
		return true, false
	}
	_, parseErr := netip.ParseAddr(u.Hostname())
	return true, parseErr == nil || u.Hostname() == "localhost"
}
