//go:build s3endpoint

package s3blob_test

import (
	"bytes"
	"os"
	"testing"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/blob/s3blob"
)

// TestConformanceEndpoint tests the S3 at AWS_ENDPOINT_URL, in buckets that it creates and removes. The default
// credentials are the ones that emulators accept.
//
//	AWS_ENDPOINT_URL=http://127.0.0.1:4566 go test -tags s3endpoint -v -run Endpoint ./internal/store/blob/s3blob
func TestConformanceEndpoint(t *testing.T) {
	e := endpoint{url: os.Getenv("AWS_ENDPOINT_URL"), key: os.Getenv("AWS_ACCESS_KEY_ID"), secret: os.Getenv("AWS_SECRET_ACCESS_KEY")}
	if e.url == "" {
		t.Fatal("AWS_ENDPOINT_URL is not set: it must name the S3 to test")
	}
	if e.key == "" {
		e.key, e.secret = "test", "test"
	}
	s := newStore(t, e.client(nil), newBucket(t, e), e.options())
	size := int64(s3blob.MinPartBytes + 1)
	if _, err := s.Put(t.Context(), "uploads/probe", bytes.NewReader(randomBytes(size)), blob.Expected{Size: size}); err != nil {
		t.Fatal(err)
	}
	if info, err := s.Head(t.Context(), "uploads/probe"); err == nil && info.UnknownCRC32C {
		e.compositeOnly, e.huge = true, -1
	}
	testServer(t, e)
}
