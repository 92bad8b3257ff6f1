package host_test

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"

	"github.com/spillway-mq/spillway/functions/internal/cloudtest"
	"github.com/spillway-mq/spillway/functions/internal/host"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// S3 rejects a presigned URL once its signing credentials expire. Upload and claim responses must report that expiry,
// not the requested one.
func TestPresignedURLsExpireWithCredentials(t *testing.T) {
	for name, c := range map[string]struct{ left, want time.Duration }{
		"credentials for an hour":           {time.Hour, queue.PresignTTL},
		"credentials for three minutes":     {3 * time.Minute, 3 * time.Minute},
		"credentials that have no end":      {0, queue.PresignTTL},
		"credentials for half a URL's life": {queue.PresignTTL / 2, queue.PresignTTL / 2},
	} {
		t.Run(name, func(t *testing.T) {
			simulated(t, func(r *fixture) {
				r.call("POST", "/v1/topics/t/messages", `{"messages":[{"body":"`+secretBody+`"}]}`)
				r.API = r.another(cloudtest.Table, cloudtest.Bucket, func(h *host.Config) {
					h.AWS.Credentials = aws.CredentialsProviderFunc(func(context.Context) (aws.Credentials, error) {
						return aws.Credentials{AccessKeyID: "a", SecretAccessKey: "b", CanExpire: c.left > 0, Expires: time.Now().Add(c.left)}, nil
					})
				})
				type place struct {
					URL       string
					ExpiresAt time.Time `json:"expires_at"`
				}
				var out struct {
					Uploads  []place
					Messages []struct{ Reference place }
				}
				for _, a := range []string{
					r.call("POST", "/v1/topics/t/uploads", `{"objects":[{"size":5}]}`).Body,
					r.call("POST", "/v1/topics/t/subscriptions/s/claims", `{"deliver":"reference"}`).Body,
				} {
					if err := json.Unmarshal([]byte(a), &out); err != nil {
						t.Errorf("%v: %s", err, a)
					}
				}
				if len(out.Uploads) != 1 || len(out.Messages) != 1 {
					t.Fatalf("%+v", out)
				}
				for _, p := range []place{out.Uploads[0], out.Messages[0].Reference} {
					if left := time.Until(p.ExpiresAt); left != c.want || !strings.Contains(p.URL, "X-Amz-Expires="+fmt.Sprint(c.want.Seconds())+"&") {
						t.Errorf("until %v in %v, want %v: %s", p.ExpiresAt, left, c.want, p.URL)
					}
				}
			})
		})
	}
}
