//go:build unix

package backupbucket

import (
	"bytes"
	"fmt"
	"maps"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"golang.org/x/sync/errgroup"

	"github.com/spillway-mq/spillway/internal/aws/cloud"
	"github.com/spillway-mq/spillway/internal/store/bucketbackup"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fakes3"
	"github.com/spillway-mq/spillway/tests/support/process"
	"github.com/spillway-mq/spillway/tests/support/seed"
	"github.com/spillway-mq/spillway/tests/support/servers"
)

// manyFiles need two pages of a listing, and two requests to delete them.
const manyFiles = 1001

func open(t *testing.T, server servers.Bucket, path string) bucketbackup.Bucket {
	t.Helper()
	missing := filepath.Join(t.TempDir(), "missing")
	for _, variable := range append(server.Env(), "AWS_PROFILE=", "AWS_CONFIG_FILE="+missing, "AWS_SHARED_CREDENTIALS_FILE="+missing) {
		name, value, _ := strings.Cut(variable, "=")
		t.Setenv(name, value)
	}
	b, err := Open(t.Context(), Scheme+server.Name+path, cloud.BucketConfig{Endpoint: server.Endpoint, Region: server.Region})
	if err != nil {
		t.Fatal(err)
	}
	return b
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func wantNames(t *testing.T, b bucketbackup.Bucket, prefix string, want ...string) {
	t.Helper()
	got, err := b.List(t.Context(), prefix)
	slices.Sort(got)
	if err != nil || !slices.Equal(got, want) {
		t.Errorf("List(%q) returned %d names, %.200s, %v; want %d", prefix, len(got), fmt.Sprint(got), err, len(want))
	}
}

// testFiles checks what bucketbackup expects of single files, and that prefixes keep backups apart.
func testFiles(t *testing.T, server servers.Bucket, size int) {
	ctx, data := t.Context(), seed.Bytes(t, size)
	b, neighbor := open(t, server, "/site/a"), open(t, server, "/site/ab")
	must(t, neighbor.Put(ctx, "data/other", nil))
	for range 2 { // a put may be repeated
		must(t, b.Put(ctx, "data/full", data))
		must(t, b.Put(ctx, "generations/empty", nil))
	}
	for name, want := range map[string][]byte{"data/full": data, "generations/empty": nil} {
		if got, err := b.Get(ctx, name); err != nil || !bytes.Equal(got, want) {
			t.Errorf("%s has %d bytes, %v; want %d", name, len(got), err, len(want))
		}
	}
	if _, err := b.Get(ctx, "data/other"); !queue.Is(err, queue.KindNotFound) {
		t.Errorf("a missing file: %v", err)
	}
	wantNames(t, b, "", "data/full", "generations/empty")
	wantNames(t, open(t, server, "/site/a/"), "data/", "data/full")
	wantNames(t, open(t, server, ""), "site/", "site/a/data/full", "site/a/generations/empty", "site/ab/data/other")
	must(t, b.Delete(ctx, "data/full", "data/other", "generations/empty"))
	wantNames(t, open(t, server, "/"), "site/", "site/ab/data/other")
}

func testManyFiles(t *testing.T, server servers.Bucket) {
	b := open(t, server, "/many")
	var names []string
	var puts errgroup.Group
	puts.SetLimit(8)
	for i := range manyFiles {
		name := fmt.Sprintf("data/%04d", i)
		names = append(names, name)
		puts.Go(func() error { return b.Put(t.Context(), name, []byte(name)) })
	}
	must(t, puts.Wait())
	wantNames(t, b, "data/", names...)
	must(t, b.Delete(t.Context(), names...))
	wantNames(t, b, "data/")
}

// wantFailures checks that every method names the cause briefly. Get must not report NotFound, which would mean a gap in the backup.
func wantFailures(t *testing.T, server servers.Bucket, kind queue.Kind, cause string) {
	t.Helper()
	ctx, b := t.Context(), open(t, server, "/failing")
	_, getErr := b.Get(ctx, "file")
	_, listErr := b.List(ctx, "")
	for method, err := range map[string]error{"Get": getErr, "List": listErr, "Put": b.Put(ctx, "file", nil), "Delete": b.Delete(ctx, "file")} {
		want := kind
		if method == "Get" && kind == queue.KindNotFound {
			want = queue.KindInternal
		}
		text := fmt.Sprint(err)
		if !queue.Is(err, want) || !strings.Contains(text, cause) || strings.Contains(text, server.SecretKey) || strings.Contains(text, "operation error") {
			t.Errorf("%s returned %v; want %v with %q, and neither a secret nor the SDK's text", method, err, want, cause)
		}
	}
}

func TestFiles(t *testing.T) {
	handler, _ := fakes3.New(t)
	testFiles(t, fakes3.Serve(t, handler), 1000)
}

func TestRequestsAreBatchedAndUnconditional(t *testing.T) {
	handler, _ := fakes3.New(t)
	var mu sync.Mutex
	requests := make(map[string]int)
	testManyFiles(t, fakes3.Serve(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		mu.Lock()
		requests[r.Method+r.Header.Get("If-None-Match")+r.Header.Get("If-Match")]++
		mu.Unlock()
		handler.ServeHTTP(w, r)
	})))
	if want := map[string]int{"PUT": manyFiles, "GET": 3, "POST": 2}; !maps.Equal(requests, want) {
		t.Errorf("got the requests %v, want %v", requests, want)
	}
}

func TestErrorsNameTheCause(t *testing.T) {
	responding := func(status int, code string) servers.Bucket {
		return fakes3.Serve(t, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			w.WriteHeader(status)
			_, _ = fmt.Fprintf(w, "<Error><Code>%s</Code></Error>", code)
		}))
	}
	wantFailures(t, responding(http.StatusNotFound, "NoSuchBucket"), queue.KindNotFound, "it does not exist: create it")
	wantFailures(t, responding(http.StatusMovedPermanently, "PermanentRedirect"), queue.KindInvalid, "another region: correct --region")
	wantFailures(t, responding(http.StatusForbidden, "RequestTimeTooSkewed"), queue.KindDenied, "correct this machine's clock")
	wantFailures(t, responding(http.StatusBadRequest, "QuotaExceeded"), queue.KindFull, "the store is full")
	wantFailures(t, responding(http.StatusBadRequest, "Unheard"), queue.KindInternal, "rejected the request: check --bucket-endpoint and --region (Unheard")
	server := responding(http.StatusForbidden, "AccessDenied")
	wantFailures(t, server, queue.KindDenied, "the credentials were rejected or lack a permission: check AWS_ACCESS_KEY_ID")
	server.Endpoint = "http://" + process.FreeAddress(t)
	wantFailures(t, server, queue.KindUnavailable, "it cannot be reached: check --bucket-endpoint, --region and the network (dial tcp")
}

func TestPutRejectsAResponseThatIsNotFromS3(t *testing.T) {
	b := open(t, fakes3.Serve(t, http.HandlerFunc(func(http.ResponseWriter, *http.Request) {})), "")
	if err := b.Put(t.Context(), "file", nil); err == nil || !strings.Contains(err.Error(), "not from S3") {
		t.Errorf("got %v", err)
	}
}

func TestMalformedURLsAreRejectedWithoutRepeatingThem(t *testing.T) {
	for _, url := range []string{
		"", "bucket/prefix", "https://bucket", "s3://", "s3:///prefix", "s3://key:hidden@bucket", "s3://key:hid/den@bucket", "s3://host:9000/bucket",
		"s3://bucket?secret=hidden", "s3://bucket/a?secret=hidden", "s3://bucket//", "s3://bucket/a//b", "s3://bucket/../b", "s3://bucket/a b",
		"s3://bucket/" + strings.Repeat("a", maxPrefixBytes+1),
	} {
		if _, _, err := parseURL(url); !queue.Is(err, queue.KindInvalid) || strings.Contains(err.Error(), "hid") {
			t.Errorf("%q: %v", url, err)
		}
	}
}

func TestStringIsTheNormalizedURL(t *testing.T) {
	server := fakes3.Serve(t, http.NotFoundHandler())
	for path, want := range map[string]string{"": "s3://backups", "/": "s3://backups", "/a/b": "s3://backups/a/b", "/a/b/": "s3://backups/a/b"} {
		lazy, err := OpenLazily("s3://backups"+path, cloud.BucketConfig{Endpoint: server.Endpoint})
		must(t, err)
		if eager := open(t, server, path); fmt.Sprint(eager) != want || fmt.Sprint(lazy) != want {
			t.Errorf("got %v and %v, want %s", eager, lazy, want)
		}
	}
}
