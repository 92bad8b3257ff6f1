//go:build postgres

package backupbucket

import (
	"bytes"
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"testing"

	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/servers"
)

func TestBackupBucketOnMinIO(t *testing.T) {
	server := servers.MinIO(t)
	testServer(t, server)
	server.Name = "missing"
	wantFailures(t, server, queue.KindNotFound, "it does not exist")
}

// SeaweedFS creates a missing bucket for an administrator, so that case does not apply.
func TestBackupBucketOnSeaweedFS(t *testing.T) { testServer(t, servers.SeaweedFS(t)) }

func TestBackupBucketOnGarage(t *testing.T) {
	server := servers.Garage(t)
	testServer(t, server)
	server.Name = "missing"
	wantFailures(t, server, queue.KindNotFound, "it does not exist")
}

func testServer(t *testing.T, server servers.Bucket) {
	testFiles(t, server, 9<<20) // larger than any file of a backup
	testManyFiles(t, server)
	testDamageInTransit(t, server)
	server.SecretKey = "a-wrong-secret"
	wantFailures(t, server, queue.KindDenied, "the credentials were rejected")
}

// testDamageInTransit shows why a backup pays for Content-MD5: SeaweedFS verifies no other checksum of a request.
func testDamageInTransit(t *testing.T, server servers.Bucket) {
	target, err := url.Parse(server.Endpoint)
	if err != nil {
		t.Fatal(err)
	}
	proxy := httputil.NewSingleHostReverseProxy(target)
	damaging := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		r.Body = io.NopCloser(bytes.NewReader(bytes.ReplaceAll(body, []byte("fragile"), []byte("damaged"))))
		proxy.ServeHTTP(w, r)
	}))
	defer damaging.Close()
	server.Endpoint = damaging.URL
	bucket := open(t, server, "/transit")
	if err := bucket.Put(t.Context(), "intact", []byte("robust")); err != nil {
		t.Fatal(err)
	}
	if err := bucket.Put(t.Context(), "damaged", []byte("fragile")); err == nil {
		t.Error("the store accepted a body that was damaged in transit")
	}
}
