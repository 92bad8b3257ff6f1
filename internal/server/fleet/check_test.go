package fleet_test

import (
	"bytes"
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"

	"github.com/johannesboyne/gofakes3"
	"github.com/johannesboyne/gofakes3/backend/s3mem"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/aws/cloud"
	"github.com/spillway-mq/spillway/internal/background/fsck"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/server"
	"github.com/spillway-mq/spillway/internal/server/fleet"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta/dynamometa"
	"github.com/spillway-mq/spillway/internal/store/meta/dynamometa/dynamotest"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// findings is a fsck.Sink.
type findings []*fsck.Finding

func (f *findings) Found(finding *fsck.Finding) error { *f = append(*f, finding); return nil }
func (f *findings) Progress(*fsck.Summary) error      { return nil }

// fakeAWS serves a table and a bucket in this process, and points the environment at them.
func fakeAWS(t *testing.T) cloud.Config {
	t.Helper()
	c := cloud.Config{Table: "table", Bucket: "bucket", Region: "us-east-1"}
	backend := s3mem.New()
	for _, name := range []string{c.Bucket, "empty"} {
		if err := backend.CreateBucket(name); err != nil {
			t.Fatal(err)
		}
	}
	table := httptest.NewServer(dynamotest.New())
	bucket := httptest.NewServer(gofakes3.New(backend, gofakes3.WithLogger(gofakes3.DiscardLog())).Server())
	t.Cleanup(table.Close)
	t.Cleanup(bucket.Close)
	for name, value := range map[string]string{
		"AWS_ENDPOINT_URL": table.URL, "AWS_ENDPOINT_URL_DYNAMODB": table.URL, "AWS_ENDPOINT_URL_S3": bucket.URL,
		"AWS_IGNORE_CONFIGURED_ENDPOINT_URLS": "false", "AWS_PROFILE": "", "AWS_ACCESS_KEY_ID": "test", "AWS_SECRET_ACCESS_KEY": "test",
		"AWS_EC2_METADATA_DISABLED": "true", "AWS_CONFIG_FILE": os.DevNull, "AWS_SHARED_CREDENTIALS_FILE": os.DevNull,
	} {
		t.Setenv(name, value)
	}
	createTable(t, c.Table)
	return c
}

func onAWS(c cloud.Config) fleet.Storage {
	return fleet.Storage{Table: c.Table, Bucket: cloud.BucketConfig{Name: c.Bucket, Region: c.Region}}
}

func createTable(t *testing.T, name string) {
	t.Helper()
	body, err := json.Marshal(dynamometa.TableInput(name))
	if err != nil {
		t.Fatal(err)
	}
	req, err := http.NewRequest(http.MethodPost, os.Getenv("AWS_ENDPOINT_URL_DYNAMODB"), bytes.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	req.Header.Set("X-Amz-Target", "DynamoDB_20120810.CreateTable")
	resp, err := http.DefaultClient.Do(req)
	if err != nil || resp.StatusCode != http.StatusOK {
		t.Fatal(resp, err)
	}
	_ = resp.Body.Close()
}

func TestCheckEstimatesCostAndFindsMissingObject(t *testing.T) {
	c := fakeAWS(t)
	stores, err := cloud.Open(t.Context(), c)
	if err != nil {
		t.Fatal(err)
	}
	sys := system.New(system.Deps{Meta: stores.Meta, Blob: stores.Blob, Presigner: stores.Blob})
	if _, _, err := sys.Topics.Create(t.Context(), "t", topics.Config{}); err != nil {
		t.Fatal(err)
	}
	large := []produce.Message{{Body: make([]byte, 50_000)}}
	if _, err := sys.Produce.Produce(t.Context(), produce.Request{Topic: "t", Messages: large}); err != nil {
		t.Fatal(err)
	}
	check := func() (found findings, estimate string) {
		t.Helper()
		sum, err := fleet.Check(t.Context(), onAWS(c), fsck.Options{Data: true, ReadUnits: 1000}, func(text string) { estimate += text }, &found)
		if err != nil || sum.Messages != 1 {
			t.Fatalf("got %+v, %v, want a summary of 1 message", sum, err)
		}
		return found, estimate
	}
	if found, estimate := check(); len(found) > 0 || !strings.Contains(estimate, "reading the table") || !strings.Contains(estimate, "$") {
		t.Errorf("got findings %+v and the estimate %q, want none and a price", found, estimate)
	}
	page, err := stores.Blob.List(t.Context(), blob.PrefixBatches, "", 10)
	if err != nil || len(page.Objects) != 1 {
		t.Fatalf("got %+v, %v, want one object", page, err)
	}
	if err := stores.Blob.Delete(t.Context(), page.Objects[0].Key); err != nil {
		t.Fatal(err)
	}
	if found, _ := check(); len(found) != 1 || found[0].Kind != fsck.Missing || found[0].Messages != 1 {
		t.Errorf("got %+v, want one missing message", found)
	}
}

// Everything that could delete data rejects a new table with another table's bucket, and a used table with another
// bucket.
func TestMismatchedTableAndBucketAreRejected(t *testing.T) {
	right := fakeAWS(t)
	start := func(c cloud.Config) error {
		s, err := fleet.Start(t.Context(), onAWS(c), server.Config{Access: server.Access{Listen: "127.0.0.1:0"}})
		if err == nil {
			err = s.Close(t.Context())
		}
		return err
	}
	if err := start(right); err != nil {
		t.Fatal(err)
	}
	newTable, newBucket := right, right
	newTable.Table, newBucket.Bucket = "staging", "empty"
	createTable(t, newTable.Table)
	for _, c := range []cloud.Config{newTable, newBucket} {
		check := func(options fsck.Options) error {
			_, err := fleet.Check(t.Context(), onAWS(c), options, func(string) {}, new(findings))
			return err
		}
		for name, err := range map[string]error{"serve": start(c), "fsck": check(fsck.Options{}), "fsck --repair": check(fsck.Options{Repair: true})} {
			if !queue.Is(err, queue.KindConflict) || !strings.Contains(err.Error(), c.Bucket) || !strings.Contains(err.Error(), c.Table) {
				t.Errorf("%s: got %v, want a Conflict that names the table and the bucket", name, err)
			}
		}
	}
	if err := start(right); err != nil {
		t.Error(err)
	}
}

// deploymentOf starts a server on the storage, and returns the deployment that it reports.
func deploymentOf(t *testing.T, storage fleet.Storage) string {
	t.Helper()
	s, err := fleet.Start(t.Context(), storage, server.Config{Access: server.Access{Listen: "127.0.0.1:0"}})
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = s.Close(t.Context()) }()
	resp, err := http.Get(s.URL() + "/healthz")
	if err != nil {
		t.Fatal(err)
	}
	_ = resp.Body.Close()
	return resp.Header.Get("Spillway-Deployment")
}

func wantDeploymentsToFollowStorage(t *testing.T, storage, another fleet.Storage) {
	t.Helper()
	first, second, other := deploymentOf(t, storage), deploymentOf(t, storage), deploymentOf(t, another)
	if first == "" || second != first || other == first {
		t.Errorf("got %q, %q for a second server and %q for other storage", first, second, other)
	}
}

func TestDeploymentIDBelongsToTheTable(t *testing.T) {
	c := fakeAWS(t)
	createTable(t, "other")
	wantDeploymentsToFollowStorage(t, onAWS(c), onAWS(cloud.Config{Table: "other", Bucket: "empty", Region: c.Region}))
}
