package fsck_test

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/aws/cloud"
	"github.com/spillway-mq/spillway/internal/background/compact"
	"github.com/spillway-mq/spillway/internal/background/fsck"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/blob/blobtest"
	"github.com/spillway-mq/spillway/internal/store/blob/memblob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/dynamometa"
	"github.com/spillway-mq/spillway/internal/store/meta/dynamometa/dynamotest"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/seed"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// scannable is a metadata store that fsck can scan.
type scannable interface {
	meta.Store
	meta.Scanner
}

// fixture is a system with every kind of record, on the stores of one driver.
type fixture struct {
	*testsys.System
	t *testing.T
	// meta and blob are the driver's stores. They replace the memory stores of System, which reject planted damage.
	meta scannable
	blob *corruptingStore
}

func newFixture(t *testing.T, driver string) *fixture {
	t.Helper()
	stores := teststore.New(t, teststore.Options{Tick: true})
	records, objects := drivers[driver](t, stores.Now)
	f := &fixture{t: t, meta: records, blob: &corruptingStore{objects, make(map[string]bool)}}
	f.System = testsys.New(stores, system.Deps{
		Meta: f.meta, Blob: f.blob, Compact: compact.Tuning{TargetBytes: 100_000}, Logger: slog.New(slog.DiscardHandler),
	})
	f.fill()
	return f
}

// corruptingStore flips a bit in the middle of the objects in keys when they are read.
type corruptingStore struct {
	blob.Store
	keys map[string]bool
}

func (s *corruptingStore) Get(ctx context.Context, key string, span blob.Span, dst []byte) ([]byte, error) {
	out, err := s.Store.Get(ctx, key, span, dst)
	if err != nil || !s.keys[key] {
		return out, err
	}
	info, err := s.Head(ctx, key)
	if at := info.Size/2 - span.Pos; at >= 0 && at < int64(len(out)-len(dst)) {
		out = bytes.Clone(out)
		out[int64(len(dst))+at] ^= 1
	}
	return out, err
}

// drivers open the stores of each driver.
var drivers = map[string]func(t *testing.T, clock queue.Clock) (scannable, blob.Store){
	"memory": func(t *testing.T, clock queue.Clock) (scannable, blob.Store) {
		return memmeta.New(nil), memblob.New(nil, clock, memblob.Options{IDs: seed.IDs(t)})
	},
	"folder": func(t *testing.T, clock queue.Clock) (scannable, blob.Store) {
		return teststore.OpenEmbedded(t, clock)
	},
	"table": func(t *testing.T, clock queue.Clock) (scannable, blob.Store) {
		table := dynamotest.New()
		command(t, table, "CreateTable", dynamometa.TableInput(tableName))
		srv := httptest.NewServer(table)
		t.Cleanup(srv.Close)
		for name, value := range map[string]string{
			"AWS_ENDPOINT_URL": srv.URL, "AWS_ENDPOINT_URL_DYNAMODB": srv.URL,
			"AWS_IGNORE_CONFIGURED_ENDPOINT_URLS": "false", "AWS_PROFILE": "",
			"AWS_ACCESS_KEY_ID": "test", "AWS_SECRET_ACCESS_KEY": "test",
			"AWS_EC2_METADATA_DISABLED": "true", "AWS_CONFIG_FILE": os.DevNull, "AWS_SHARED_CREDENTIALS_FILE": os.DevNull,
		} {
			t.Setenv(name, value)
		}
		stores, err := cloud.Open(t.Context(), cloud.Config{Table: tableName, Bucket: "none", Region: "us-east-1"})
		if err != nil {
			t.Fatal(err)
		}
		return &dynamoStore{stores.Meta, table}, memblob.New(nil, clock, memblob.Options{IDs: seed.IDs(t)})
	},
}

const tableName = "spillway"

// dynamoStore is a DynamoDB store whose fake table the test can also access directly.
type dynamoStore struct {
	*dynamometa.Store
	table *dynamotest.Server
}

// command sends a DynamoDB API request to the fake table.
func command(t *testing.T, table *dynamotest.Server, name string, in any) {
	t.Helper()
	body, err := json.Marshal(in)
	if err != nil {
		t.Fatal(err)
	}
	req := httptest.NewRequest(http.MethodPost, "/", bytes.NewReader(body))
	req.Header.Set("X-Amz-Target", "DynamoDB_20120810."+name)
	w := httptest.NewRecorder()
	table.ServeHTTP(w, req)
	if w.Code != http.StatusOK {
		t.Fatalf("%s: %d %s", name, w.Code, w.Body)
	}
}

// fill creates topics with messages of all sizes, some of them claimed, merged, dead-lettered or delayed. It also
// deletes a topic, and runs the compactor for a week.
func (f *fixture) fill() {
	f.T.Helper()
	ctx := f.T.Context()
	for _, name := range []string{"dead", "orders", "gone"} {
		f.CreateTopic(name, topics.Config{})
	}
	f.Must(f.blob.Put(ctx, blob.OwnerMarkerKey, strings.NewReader("id table"), blob.Expected{Size: 8}))
	f.CreateTopic("later", topics.Config{DefaultDelay: time.Minute, MaxDelay: 100 * time.Hour})
	f.Subscribe("orders", "billing", topics.SubscriptionConfig{MaxDeliveries: 1, DeadLetterTopic: "dead"})
	for i := range 70 {
		body := bytes.Repeat([]byte("x"), 100)
		if i%4 == 0 {
			body = bytes.Repeat([]byte("y"), 10_000)
		}
		f.send("orders", body, 0)
		f.Advance(time.Second)
	}
	got, err := f.Consume.Claim(ctx, consume.ClaimRequest{Topic: "orders", Subscription: "billing", MaxMessages: 20, MaxBytes: 1 << 20})
	f.Must(err)
	if len(got.Deliveries) == 0 {
		f.T.Fatal("nothing to claim")
	}
	f.Advance(20 * time.Hour) // the claim expires
	_, err = f.Consume.Claim(ctx, consume.ClaimRequest{Topic: "orders", Subscription: "billing", MaxMessages: 20, MaxBytes: 1 << 20})
	f.Must(err)
	f.send("gone", []byte("bye"), 0)
	f.Must(f.Topics.Delete(ctx, "gone"))
	for _, seg := range all[*record.Segment](f) {
		f.put(&record.Work{Due: f.Millis(), Segment: seg.ID}) // as some rolls do
	}
	for range 5 {
		f.Must(f.Compact.CollectAll(ctx))
		f.Advance(30 * time.Hour)
	}
	for range 3 {
		f.send("later", []byte("wait"), 90*time.Hour)
		f.send("orders", []byte("new"), 0)
		f.send("orders", bytes.Repeat([]byte("z"), 20_000), 0)
	}
}

func (f *fixture) send(topic string, body []byte, delay time.Duration) {
	f.T.Helper()
	msg := produce.Message{Key: fmt.Append(nil, len(body)), Body: body, Delay: delay, HasDelay: delay > 0}
	f.Send(topic, msg)
}

// all returns all records of one type.
func all[T meta.Record](f *fixture) (out []T) {
	f.T.Helper()
	for rec, err := range meta.ScanAll(f.T.Context(), f.meta) {
		f.Must(err) // not rec.Err, which may be planted
		if typed, ok := rec.Record.(T); ok {
			out = append(out, typed)
		}
	}
	return out
}

func (f *fixture) deleteRecord(rec meta.Record) {
	f.T.Helper()
	f.Must(f.meta.Apply(f.T.Context(), meta.Delete{Key: rec.Key(), Kind: rec.Kind()}))
}

func (f *fixture) put(rec meta.Record) {
	f.T.Helper()
	f.Must(f.meta.Apply(f.T.Context(), meta.Put{Record: rec, Version: 7}))
}

// objects returns the keys of all objects with a prefix.
func (f *fixture) objects(prefix string) (keys []string) {
	f.T.Helper()
	page, err := f.blob.List(f.T.Context(), prefix, "", 1000)
	f.Must(err)
	for _, o := range page.Objects {
		keys = append(keys, o.Key)
	}
	if len(keys) == 0 {
		f.T.Fatalf("there are no objects under %s", prefix)
	}
	return keys
}

// sink collects the findings of a check.
type sink struct{ found []*fsck.Finding }

func (s *sink) Found(finding *fsck.Finding) error { s.found = append(s.found, finding); return nil }
func (s *sink) Progress(*fsck.Summary) error      { return nil }

func (f *fixture) check(o fsck.Options) ([]*fsck.Finding, *fsck.Summary) {
	f.T.Helper()
	var s sink
	sum, err := fsck.Check(f.T.Context(), fsck.Deps{
		Meta: f.meta, Scanner: f.meta, Blob: blobtest.Checked(f.T, f.blob), IDs: f.IDs, Clock: f.Now, Compactor: f.Compact, Catalog: f.Catalog, Topics: f.Topics,
	}, o, &s)
	f.Must(err)
	return s.found, sum
}
