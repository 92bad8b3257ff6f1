package cloud_test

import (
	"context"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"

	"github.com/spillway-mq/spillway/internal/aws/cloud"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

// throttlingClient throttles and counts every request.
type throttlingClient struct{ requests int }

func (b *throttlingClient) Do(r *http.Request) (*http.Response, error) {
	b.requests++
	status := http.StatusBadRequest
	body := `{"__type":"com.amazonaws.dynamodb.v20120810#ProvisionedThroughputExceededException","message":"too much"}`
	if r.Method == http.MethodGet {
		status, body = http.StatusServiceUnavailable, `<Error><Code>SlowDown</Code><Message>Please reduce your request rate.</Message></Error>`
	}
	return &http.Response{
		StatusCode: status, Header: http.Header{"Content-Type": {"application/x-amz-json-1.0"}},
		Body: io.NopCloser(strings.NewReader(body)), ContentLength: int64(len(body)), Request: r,
	}, nil
}

func credentials() aws.CredentialsProvider {
	return aws.CredentialsProviderFunc(func(context.Context) (aws.Credentials, error) {
		return aws.Credentials{AccessKeyID: "key", SecretAccessKey: "secret"}, nil
	})
}

func storesOver(t *testing.T, client aws.HTTPClient) *cloud.Stores {
	t.Helper()
	cfg := aws.Config{Region: "eu-west-1", HTTPClient: client, Credentials: credentials()}
	stores, err := cloud.New(cfg, cloud.Config{Table: "table", Bucket: "bucket"})
	if err != nil {
		t.Fatal(err)
	}
	return stores
}

// A throttled call is retried and fails within a fraction of a second. The SDK's default backoff would take 1.5 s on
// average and up to 3 s.
func TestThrottledCallFailsQuickly(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		table := &throttlingClient{}
		stores := storesOver(t, table)
		const calls = 20
		for range calls {
			for _, call := range []func() error{
				func() error {
					_, err := stores.Meta.Get(t.Context(), meta.Key{PK: "a", SK: "b"})
					return err
				},
				func() error {
					_, err := stores.Blob.Get(t.Context(), "batches/a", blob.Span{}, nil)
					return err
				},
			} {
				begin := time.Now()
				if err := call(); !queue.Is(err, queue.KindThrottled) {
					t.Fatalf("ended with %v", err)
				}
				if took := time.Since(begin); took < 20*time.Millisecond || took > 100*time.Millisecond {
					t.Errorf("a call took %v", took)
				}
			}
		}
		if table.requests != 2*3*calls {
			t.Errorf("%d requests for %d calls, want 3 for each", table.requests, 2*calls)
		}
	})
}

// timeoutClient simulates stores that never respond: each request times out after a while.
type timeoutClient struct{}

func (timeoutClient) Do(r *http.Request) (*http.Response, error) {
	select {
	case <-r.Context().Done():
		return nil, r.Context().Err()
	case <-time.After(cloud.HTTPClient().GetTransport().ResponseHeaderTimeout):
		return nil, timeoutError{}
	}
}

type timeoutError struct{}

func (timeoutError) Error() string { return "timeout awaiting response headers" }
func (timeoutError) Timeout() bool { return true }

// An operation has one timeout for all its requests. A write that times out may have taken effect.
func TestOperationHasOneTimeout(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		stores := storesOver(t, timeoutClient{})
		for name, call := range map[string]func() error{
			"get record": func() error {
				_, err := stores.Meta.Get(t.Context(), meta.Key{PK: "a", SK: "b"})
				return err
			},
			"query records": func() error {
				_, err := stores.Meta.Query(t.Context(), meta.Range{PK: "a", Limit: 1})
				return err
			},
			"get records": func() error {
				_, err := stores.Meta.GetAll(t.Context(), []meta.Key{{PK: "a", SK: "b"}})
				return err
			},
			"put record": func() error {
				_, err := stores.Meta.Apply(t.Context(), meta.Put{Record: &record.Head{Segment: "a"}, Version: 1})
				return err
			},
			"transact": func() error {
				_, err := stores.Meta.Transact(t.Context(), []meta.Op{meta.Put{Record: &record.Head{Segment: "a"}, Version: 1}})
				return err
			},
			"create object": func() error {
				_, err := stores.Blob.Create(t.Context(), "batches/", []byte("x"))
				return err
			},
			"get object": func() error {
				_, err := stores.Blob.Get(t.Context(), "batches/a", blob.Span{Len: 1}, nil)
				return err
			},
			"head object": func() error {
				_, err := stores.Blob.Head(t.Context(), "batches/a")
				return err
			},
			"list objects": func() error {
				_, err := stores.Blob.List(t.Context(), "batches/", "", 1)
				return err
			},
			"delete object": func() error { return stores.Blob.Delete(t.Context(), "batches/a") },
		} {
			began := time.Now()
			err := call()
			want := queue.KindUnavailable
			switch name {
			case "put record", "transact", "create object", "delete object":
				want = queue.KindOutcomeUnknown
			}
			if took := time.Since(began); took > queue.StoreTimeout || !queue.Is(err, want) {
				t.Errorf("%s: %v after %v, want %v", name, err, took, want)
			}
		}
	})
}
