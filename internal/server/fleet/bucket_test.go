//go:build postgres

package fleet_test

import (
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/aws/aws-sdk-go-v2/credentials"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/johannesboyne/gofakes3"
	"github.com/johannesboyne/gofakes3/backend/s3mem"

	"github.com/spillway-mq/spillway/internal/aws/cloud"
	"github.com/spillway-mq/spillway/internal/server/fleet"
	"github.com/spillway-mq/spillway/internal/server/topicrestore"
	"github.com/spillway-mq/spillway/internal/store/postgres"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/servers"
)

// minioBuckets returns two empty buckets, and puts their credentials into the environment.
func minioBuckets(t *testing.T) (first, second cloud.BucketConfig) {
	t.Helper()
	b := servers.MinIO(t)
	for _, entry := range append(b.Env(), "AWS_PROFILE=", "AWS_CONFIG_FILE="+os.DevNull, "AWS_SHARED_CREDENTIALS_FILE="+os.DevNull) {
		name, value, _ := strings.Cut(entry, "=")
		t.Setenv(name, value)
	}
	first = cloud.BucketConfig{Name: b.Name, Region: b.Region, Endpoint: b.Endpoint}
	second = cloud.BucketConfig{Name: "second", Region: b.Region, Endpoint: b.Endpoint}
	client := s3.New(s3.Options{
		Region: b.Region, BaseEndpoint: &b.Endpoint, UsePathStyle: true,
		Credentials: credentials.NewStaticCredentialsProvider(b.AccessKey, b.SecretKey, ""),
	})
	if _, err := client.CreateBucket(t.Context(), &s3.CreateBucketInput{Bucket: &second.Name}); err != nil {
		t.Fatal(err)
	}
	return first, second
}

// unconditionalBucket returns a bucket whose store ignores the conditions of writes.
func unconditionalBucket(t *testing.T) cloud.BucketConfig {
	t.Helper()
	const name = "unconditional"
	backend := s3mem.New()
	if err := backend.CreateBucket(name); err != nil {
		t.Fatal(err)
	}
	fake := gofakes3.New(backend, gofakes3.WithLogger(gofakes3.DiscardLog())).Server()
	store := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		r.Header.Del("If-None-Match")
		fake.ServeHTTP(w, r)
	}))
	t.Cleanup(store.Close)
	return cloud.BucketConfig{Name: name, Endpoint: store.URL}
}

func TestDatabaseKeepsItsPlaceForBodies(t *testing.T) {
	bucket, other := minioBuckets(t)
	withBucket, alone := servers.Database(t), servers.Database(t)

	// A first start that fails does not tie the database to its bucket.
	missing := cloud.BucketConfig{Name: "missing", Endpoint: bucket.Endpoint}
	for kind, wrong := range map[queue.Kind]cloud.BucketConfig{queue.KindNotFound: missing, queue.KindInvalid: unconditionalBucket(t)} {
		if _, err := tryStart(t, fleet.Storage{Postgres: withBucket, Bucket: wrong}, io.Discard); !queue.Is(err, kind) {
			t.Fatalf("bucket %s: got %v, want %v", wrong.Name, err, kind)
		}
	}
	public := bucket
	public.PublicEndpoint = "https://bodies.test"
	s := startAtOnce(t, 3, fleet.Storage{Postgres: withBucket, Bucket: public})[0]
	if u, err := url.Parse(presignUpload(t, s).URL); err != nil || u.Host != "bodies.test" {
		t.Errorf("got the upload URL %v, %v, want one at the public endpoint", u, err)
	}
	assertRefused(t, fleet.Storage{Postgres: withBucket}, "its message bodies are in bucket "+bucket.Name)
	assertRefused(t, fleet.Storage{Postgres: withBucket, Bucket: other}, "its message bodies are in bucket "+bucket.Name)

	_, err := tryStart(t, fleet.Storage{Postgres: alone, Bucket: bucket}, io.Discard)
	want := "it has messages of a database other than " + postgres.Describe(alone) +
		": use that database, or an empty bucket; it was first used with database " + postgres.Describe(withBucket)
	if !queue.Is(err, queue.KindConflict) || !strings.Contains(err.Error(), want) {
		t.Errorf("got %v, want a Conflict with %q", err, want)
	}
	// Another schema of the owner's database is another deployment too.
	_, err = tryStart(t, fleet.Storage{Postgres: withBucket, PostgresSchema: "other", Bucket: bucket}, io.Discard)
	if want := "other than " + postgres.Describe(withBucket) + " (schema other)"; !queue.Is(err, queue.KindConflict) || !strings.Contains(err.Error(), want) {
		t.Errorf("got %v, want a Conflict with %q", err, want)
	}
	startAtOnce(t, 1, fleet.Storage{Postgres: alone})
	assertRefused(t, fleet.Storage{Postgres: alone, Bucket: other}, "omit --bucket")
}

func TestNoAdviceLeadsIntoTheBucketOfAnotherDeployment(t *testing.T) {
	bucket, other := minioBuckets(t)
	own := fleet.Storage{Postgres: servers.Database(t), Bucket: bucket}
	foreign := fleet.Storage{Postgres: servers.Database(t), Bucket: other}
	startAtOnce(t, 1, own)
	startAtOnce(t, 1, foreign)

	_, err := tryStart(t, fleet.Storage{Postgres: foreign.Postgres, Bucket: bucket}, io.Discard)
	wantError(t, err, queue.KindConflict, "into a new, empty bucket")
	if strings.Contains(err.Error(), "bucket "+bucket.Name) {
		t.Errorf("the refusal names the bucket that is in use: %v", err)
	}
	_, err = fleet.RestoreTopic(t.Context(), own, foreign.Postgres, topicrestore.Request{Topic: "orders"})
	wantError(t, err, queue.KindConflict, "--from-postgres: database "+postgres.Describe(foreign.Postgres)+
		" is not a copy of this deployment: it keeps its message bodies in bucket "+other.Name)
	_, err = fleet.RestoreTopic(t.Context(), own, servers.Database(t), topicrestore.Request{Topic: "orders"})
	wantError(t, err, queue.KindNotFound, "has no Spillway data; name a database")
}

func TestReadinessFollowsTheBucket(t *testing.T) {
	bucket, _ := minioBuckets(t)
	target, err := url.Parse(bucket.Endpoint)
	if err != nil {
		t.Fatal(err)
	}
	var revoked atomic.Bool
	forward := httputil.NewSingleHostReverseProxy(target)
	store := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if revoked.Load() {
			r.Header.Del("Authorization")
		}
		forward.ServeHTTP(w, r)
	}))
	t.Cleanup(store.Close)
	bucket.Endpoint = store.URL
	s := startAtOnce(t, 1, fleet.Storage{Postgres: servers.Database(t), Bucket: bucket})[0]

	awaitReadiness(t, s, http.StatusOK, "spillway_bucket_up 1")
	revoked.Store(true)
	awaitReadiness(t, s, http.StatusServiceUnavailable, "spillway_bucket_up 0")
	mustSend(t, http.MethodPut, s.URL()+"/v1/topics/t", "{}") // needs only the database
	revoked.Store(false)
	awaitReadiness(t, s, http.StatusOK, "spillway_bucket_up 1")
}

func TestWrongBucketSecretNamesTheVariable(t *testing.T) {
	bucket, _ := minioBuckets(t)
	t.Setenv("AWS_SECRET_ACCESS_KEY", "wrong")
	_, err := tryStart(t, fleet.Storage{Postgres: servers.Database(t), Bucket: bucket}, io.Discard)
	if !queue.Is(err, queue.KindDenied) || !strings.Contains(err.Error(), "AWS_SECRET_ACCESS_KEY") || strings.Contains(err.Error(), "aws-servers.md") {
		t.Errorf("got %v, want Denied with the variable's name and without the guide for AWS", err)
	}
}
