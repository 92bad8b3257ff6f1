package host_test

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"

	"github.com/spillway-mq/spillway/functions/internal/cloudtest"
	"github.com/spillway-mq/spillway/functions/internal/host"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func TestWritesNameTheKeyOfTheEnvironment(t *testing.T) {
	const key, header = "arn:aws:kms:us-east-1:111122223333:key/k", "X-Amz-Server-Side-Encryption-Aws-Kms-Key-Id"
	simulated(t, func(r *fixture) {
		r.API = r.another(cloudtest.Table, cloudtest.Bucket, func(h *host.Config) {
			env := map[string]string{"SPILLWAY_TABLE": h.Table, "SPILLWAY_BUCKET": h.Bucket, "AWS_REGION": h.AWS.Region, "SPILLWAY_KMS_KEY": key}
			c, err := host.FromEnvironment("produce", func(name string) string { return env[name] })
			if err != nil {
				t.Fatal(err)
			}
			h.Config = c.Config
		})
		var named []string
		r.S3.Set(func(_ int, request *http.Request) cloudtest.Outcome {
			if request.Method == http.MethodPut {
				named = append(named, request.Header.Get(header))
			}
			return cloudtest.Pass
		})
		r.call("POST", "/v1/topics/t/messages", `{"messages":[{"body":"`+strings.Repeat("x", 1<<20)+`"}]}`)
		if len(named) != 1 || named[0] != key {
			t.Errorf("the writes named the keys %q", named)
		}
		if body := r.call("POST", "/v1/topics/t/uploads", `{"objects":[{"size":5}]}`).Body; !strings.Contains(body, `"`+header+`":"`+key+`"`) {
			t.Errorf("the upload does not name the key: %s", body)
		}
	})
}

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
