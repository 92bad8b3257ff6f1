// Package fakes3 serves a bucket from memory over the S3 API, for tests that need no real server.
package fakes3

import (
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/johannesboyne/gofakes3"
	"github.com/johannesboyne/gofakes3/backend/s3mem"

	"github.com/spillway-mq/spillway/tests/support/servers"
)

// BucketName is the name of the only bucket.
const BucketName = "backups"

// New returns the handler of a store with an empty bucket, and its storage.
func New(t testing.TB) (http.Handler, *s3mem.Backend) {
	t.Helper()
	backend := s3mem.New()
	if err := backend.CreateBucket(BucketName); err != nil {
		t.Fatal(err)
	}
	return gofakes3.New(backend, gofakes3.WithLogger(gofakes3.DiscardLog())).Server(), backend
}

// Serve serves a handler on loopback until the test ends. The result has dummy credentials.
func Serve(t testing.TB, handler http.Handler) servers.Bucket {
	server := httptest.NewServer(handler)
	t.Cleanup(server.Close)
	return servers.Bucket{Endpoint: server.URL, Name: BucketName, Region: "us-east-1", AccessKey: "dummy-key", SecretKey: "dummy-secret"}
}
