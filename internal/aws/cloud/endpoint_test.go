package cloud_test

import (
	"errors"
	"net/http"
	"strings"
	"testing"

	"github.com/aws/aws-sdk-go-v2/aws"

	"github.com/spillway-mq/spillway/internal/aws/cloud"
	"github.com/spillway-mq/spillway/internal/store/blob"
)

// urlRecorder records the URL of the last request and fails it permanently.
type urlRecorder struct{ url string }

func (a *urlRecorder) Do(r *http.Request) (*http.Response, error) {
	a.url = r.URL.String()
	return nil, errors.New("nobody is there")
}

// Host names can have a subdomain per bucket; IP addresses and localhost cannot.
func TestPathStyleDependsOnEndpoint(t *testing.T) {
	for endpoint, want := range map[string]string{
		"":                          "https://bucket.s3.eu-west-1.amazonaws.com/batches/a",
		"http://127.0.0.1:4566":     "http://127.0.0.1:4566/bucket/batches/a",
		"http://[::1]:4566":         "http://[::1]:4566/bucket/batches/a",
		"http://localhost:4566":     "http://localhost:4566/bucket/batches/a",
		"https://storage.example":   "https://bucket.storage.example/batches/a",
		"https://localhost.example": "https://bucket.localhost.example/batches/a",
	} {
		client := &urlRecorder{}
		cfg := aws.Config{Region: "eu-west-1", HTTPClient: client, Credentials: credentials()}
		if endpoint != "" {
			cfg.BaseEndpoint = &endpoint
		}
		stores, err := cloud.New(cfg, cloud.Config{Table: "table", Bucket: "bucket", Attempts: 1})
		if err != nil {
			t.Fatal(err)
		}
		_, err = stores.Blob.Get(t.Context(), "batches/a", blob.Span{}, nil)
		if got, _, _ := strings.Cut(client.url, "?"); err == nil || got != want {
			t.Errorf("%s: %s, %v; want %s", endpoint, got, err, want)
		}
	}
}
