package cloud_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"

	"github.com/spillway-mq/spillway/internal/aws/cloud"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

// The test retrieves credentials every ten seconds for several hours. They must never be expired, must last as long as
// a presigned URL if the provider can renew them, and must not be renewed much more often than needed.
func TestCredentialsAreRenewedEarly(t *testing.T) {
	const hours = 6
	for name, c := range map[string]struct {
		// life is the lifetime of new credentials. The provider returns the old ones until only replaced is left.
		life, replaced time.Duration
		// down: the provider fails for a quarter of each hour, just when the credentials are due.
		down  bool
		least time.Duration
		most  int
	}{
		"an assumed role":                      {life: time.Hour, replaced: time.Hour, least: queue.PresignTTL, most: 9},
		"an instance's role":                   {life: 2 * time.Hour, replaced: 5 * time.Minute, least: 4 * time.Minute, most: 40},
		"a role for no longer than a URL":      {life: 15 * time.Minute, replaced: time.Hour, least: 14 * time.Minute, most: 60*hours + 1},
		"an assumed role, and STS often fails": {life: time.Hour, replaced: time.Hour, down: true, least: time.Second, most: 100},
	} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				began, requested := time.Now(), 0
				var last aws.Credentials
				provider := cloud.LongLived(aws.CredentialsProviderFunc(func(context.Context) (aws.Credentials, error) {
					requested++
					if since := time.Since(began); c.down && since%time.Hour >= 40*time.Minute && since%time.Hour < 55*time.Minute {
						return aws.Credentials{}, errors.New("STS is down")
					}
					if time.Until(last.Expires) <= c.replaced {
						last = aws.Credentials{AccessKeyID: "key", SecretAccessKey: "secret", CanExpire: true, Expires: time.Now().Add(c.life)}
					}
					return last, nil
				}))
				for time.Since(began) < hours*time.Hour {
					got, err := provider.Retrieve(t.Context())
					if left := time.Until(got.Expires); err != nil || left < c.least {
						t.Fatalf("after %v: credentials for %v, %v", time.Since(began), left, err)
					}
					time.Sleep(10 * time.Second)
				}
				if requested > c.most {
					t.Errorf("renewed %d times in %d hours", requested, hours)
				}
			})
		})
	}
}
