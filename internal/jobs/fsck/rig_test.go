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
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/aws/cloud"
	"github.com/spillway-mq/spillway/internal/engine/consume"
	"github.com/spillway-mq/spillway/internal/engine/produce"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/jobs/compact"
	"github.com/spillway-mq/spillway/internal/jobs/fsck"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/blob/fileblob"
	"github.com/spillway-mq/spillway/internal/store/blob/memblob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/boltmeta"
	"github.com/spillway-mq/spillway/internal/store/meta/dynamometa"
	"github.com/spillway-mq/spillway/internal/store/meta/dynamometa/dynamotest"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// scannable is what every driver of the metadata store is.
type scannable interface {
	meta.Store
	meta.Scanner
}

// rig is a system with something of everything, under a clock that the test moves.
type rig struct {
	t    *testing.T
	now  atomic.Int64
	ids  *queue.IDs
	meta scannable
	blob *spoiled
	sys  *system.System
}

// spoiled changes a byte of some objects, at their middle, when they are read.
type spoiled struct {
	blob.Store
	keys map[string]bool
}

func (s *spoiled) Get(ctx context.Context, key string, span blob.Span, dst []byte) ([]byte, error) {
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

// drivers make the stores of each kind.
var drivers = map[string]func(t *testing.T, clock queue.Clock) (scannable, blob.Store){
	"memory": func(_ *testing.T, clock queue.Clock) (scannable, blob.Store) {
		return memmeta.New(nil), memblob.New(nil, clock, memblob.Options{})
	},
	"folder": func(t *testing.T, clock queue.Clock) (scannable, blob.Store) {
		dir := t.TempDir()
		m, err := boltmeta.Open(filepath.Join(dir, "meta.db"), boltmeta.Options{Clock: clock})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = m.Close() })
		b, err := fileblob.Open(filepath.Join(dir, "objects"), clock, fileblob.Options{})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = b.Close() })
		return m, b
	},
	"table": func(t *testing.T, clock queue.Clock) (scannable, blob.Store) {
		table := dynamotest.New()
		command(t, table, "CreateTable", dynamometa.TableInput(tableName))
		srv := httptest.NewServer(table)
		t.Cleanup(srv.Close)
		for name, value := range map[string]string{
			"AWS_ENDPOINT_URL": srv.URL, "AWS_ENDPOINT_URL_DYNAMODB": srv.URL, "AWS_IGNORE_CONFIGURED_ENDPOINT_URLS": "false", "AWS_PROFILE": "",
			"AWS_ACCESS_KEY_ID": "test", "AWS_SECRET_ACCESS_KEY": "test",
			"AWS_EC2_METADATA_DISABLED": "true", "AWS_CONFIG_FILE": os.DevNull, "AWS_SHARED_CREDENTIALS_FILE": os.DevNull,
		} {
			t.Setenv(name, value)
		}
		stores, err := cloud.Open(t.Context(), cloud.Config{Table: tableName, Bucket: "none", Region: "us-east-1"})
		if err != nil {
			t.Fatal(err)
		}
		return &tabled{stores.Meta, table}, memblob.New(nil, clock, memblob.Options{})
	},
}

const tableName = "spillway"

// tabled is a store whose table the test can reach by itself.
type tabled struct {
	*dynamometa.Store
	table *dynamotest.Server
}

// command sends the table a command as DynamoDB's clients do.
func command(t *testing.T, table *dynamotest.Server, name string, in any) {
	t.Helper()
	body, err := json.Marshal(in)
	if err != nil {
		t.Fatal(err)
	}
	req := httptest.NewRequest(http.MethodPost, "/", bytes.NewReader(body))
	req.Header.Set("X-Amz-Target", "DynamoDB_20120810."+name)
	w := httptest.NewRecorder()
	if table.ServeHTTP(w, req); w.Code != http.StatusOK {
		t.Fatalf("%s: %d %s", name, w.Code, w.Body)
	}
}

func newRig(t *testing.T, driver string) *rig {
	t.Helper()
	r := &rig{t: t, ids: queue.NewIDs(nil)}
	r.now.Store(time.Date(2026, 11, 30, 12, 0, 0, 0, time.UTC).UnixMilli())
	m, b := drivers[driver](t, r.clock)
	r.meta, r.blob = m, &spoiled{b, make(map[string]bool)}
	r.sys = system.New(system.Deps{
		Meta: m, Blob: r.blob, Presigner: signer{}, IDs: r.ids, Clock: r.clock, Compact: compact.Tuning{TargetBytes: 100_000},
		Logger: slog.New(slog.DiscardHandler),
	})
	r.fill()
	return r
}

func (r *rig) clock() time.Time     { return time.UnixMilli(r.now.Add(1)) }
func (r *rig) pass(d time.Duration) { r.now.Add(d.Milliseconds()) }

type signer struct{}

func (signer) PresignPut(_ context.Context, key string, _ blob.Expected, _ time.Time) (blob.Request, error) {
	return blob.Request{Method: "PUT", URL: "/" + key}, nil
}

func (signer) PresignGet(_ context.Context, key string, _ time.Time) (blob.Request, error) {
	return blob.Request{Method: "GET", URL: "/" + key}, nil
}

func (r *rig) must(err error) {
	r.t.Helper()
	if err != nil {
		r.t.Fatal(err)
	}
}

// fill makes two topics with messages of all sizes, delayed ones too, some of them consumed, compacted and dead-lettered; a topic
// that is being deleted; and lets a week pass in which a compactor runs.
func (r *rig) fill() {
	r.t.Helper()
	ctx := r.t.Context()
	cfg := topics.Config{}
	for _, name := range []string{"dead", "orders", "gone"} {
		_, _, err := r.sys.Topics.Create(ctx, name, cfg)
		r.must(err)
	}
	_, err := r.blob.Put(ctx, blob.OwnerMarkerKey, strings.NewReader("id table"), blob.Expected{Size: 8})
	r.must(err)
	delayed := topics.Config{}
	delayed.DefaultDelay = time.Minute
	delayed.MaxDelay = 100 * time.Hour
	_, _, err = r.sys.Topics.Create(ctx, "later", delayed)
	r.must(err)
	sub := topics.SubscriptionConfig{}
	sub.MaxDeliveries, sub.DeadLetterTopic = 1, "dead"
	_, _, err = r.sys.Topics.CreateSubscription(ctx, "orders", "billing", sub, topics.Start{})
	r.must(err)
	for i := range 70 {
		body := bytes.Repeat([]byte("x"), 100)
		if i%4 == 0 {
			body = bytes.Repeat([]byte("y"), 10_000)
		}
		r.send("orders", body, 0)
		r.pass(time.Second)
	}
	got, err := r.sys.Consume.Claim(ctx, consume.ClaimRequest{Topic: "orders", Subscription: "billing", MaxMessages: 20, MaxBytes: 1 << 20})
	r.must(err)
	if len(got.Deliveries) == 0 {
		r.t.Fatal("nothing to claim")
	}
	r.pass(20 * time.Hour) // the claim expires
	_, err = r.sys.Consume.Claim(ctx, consume.ClaimRequest{Topic: "orders", Subscription: "billing", MaxMessages: 20, MaxBytes: 1 << 20})
	r.must(err)
	r.send("gone", []byte("bye"), 0)
	r.must(r.sys.Topics.Delete(ctx, "gone"))
	for _, seg := range all[*record.Segment](r) {
		r.put(&record.Work{Due: queue.MillisOf(r.clock()), Segment: seg.ID}) // as one roll in some does
	}
	for range 5 {
		r.must(r.sys.Compact.CollectAll(ctx))
		r.pass(30 * time.Hour)
	}
	for range 3 {
		r.send("later", []byte("wait"), 90*time.Hour)
		r.send("orders", []byte("new"), 0)
		r.send("orders", bytes.Repeat([]byte("z"), 20_000), 0)
	}
}

func (r *rig) send(topic string, body []byte, delay time.Duration) {
	r.t.Helper()
	msg := produce.Message{Key: fmt.Append(nil, len(body)), Body: body, Delay: delay, HasDelay: delay > 0}
	got, err := r.sys.Produce.Produce(r.t.Context(), produce.Request{Topic: topic, Messages: []produce.Message{msg}})
	r.must(err)
	for _, run := range got.Runs {
		r.must(run.Err)
	}
}

// all gives the records of one type.
func all[T meta.Record](r *rig) (out []T) {
	r.t.Helper()
	for rec, err := range meta.ScanAll(r.t.Context(), r.meta) {
		r.must(err) // not rec.Err, which may be planted
		if one, ok := rec.Record.(T); ok {
			out = append(out, one)
		}
	}
	return out
}

func (r *rig) drop(rec meta.Record) {
	r.t.Helper()
	_, err := r.meta.Apply(r.t.Context(), meta.Delete{Key: rec.Key(), Kind: rec.Kind()})
	r.must(err)
}

func (r *rig) put(rec meta.Record) {
	r.t.Helper()
	_, err := r.meta.Apply(r.t.Context(), meta.Put{Record: rec, Version: 7})
	r.must(err)
}

// objects are the keys of all objects with a prefix.
func (r *rig) objects(prefix string) (keys []string) {
	r.t.Helper()
	page, err := r.blob.List(r.t.Context(), prefix, "", 1000)
	r.must(err)
	for _, o := range page.Objects {
		keys = append(keys, o.Key)
	}
	if len(keys) == 0 {
		r.t.Fatalf("there are no objects under %s", prefix)
	}
	return keys
}

// sink keeps what a check finds.
type sink struct{ found []*fsck.Finding }

func (s *sink) Found(f *fsck.Finding) error  { s.found = append(s.found, f); return nil }
func (s *sink) Progress(*fsck.Summary) error { return nil }

func (r *rig) check(o fsck.Options) ([]*fsck.Finding, *fsck.Summary) {
	r.t.Helper()
	var s sink
	sum, err := fsck.Check(r.t.Context(), fsck.Deps{
		Meta: r.meta, Scanner: r.meta, Blob: r.blob, IDs: r.ids, Clock: r.clock, Compactor: r.sys.Compact,
	}, o, &s)
	r.must(err)
	return s.found, sum
}
