package rest_test

import (
	"context"
	"net/http"
	"reflect"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/store/blob/memblob"
	"github.com/spillway-mq/spillway/internal/store/blob/signedurl"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/seed"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

const (
	orders  = "/v1/topics/orders"
	billing = orders + "/subscriptions/billing"
	claims  = billing + "/claims"
	// craftedClaims responds with api.deliveries.
	craftedClaims = "/v1/topics/crafted/subscriptions/s/claims"

	// now is the time at which the clock of newAPI stands still.
	now = queue.Millis(1_790_000_000_123)

	// Well-formed IDs that exist in no system.
	segmentA = queue.SegmentID("0123456789abcdef")
	segmentB = queue.SegmentID("fedcba9876543210")
	topicID  = queue.TopicID("00000000000000tt")
)

func delayedID() queue.DelayedID {
	return queue.DelayedID{Visible: now + 30_000, Entry: "00000000000000dd", Index: 2}
}

// api is the handler on a real system with memory stores. Its request methods validate every response against the spec.
type api struct {
	*testsys.System
	handler    http.Handler
	deliveries []logview.Delivery
	// skipSchemas turns off schema validation, which is slow, while a fixture is populated.
	skipSchemas bool
	// fill replaces the placeholders of a route pattern, and the IDs in the spec's examples, with names that exist.
	// Only newPopulatedAPI sets it.
	fill func(string) string
}

func newAPIOn(stores *teststore.Stores, options ...func(*rest.Deps)) *api {
	signer := signedurl.NewSigner([signedurl.KeyBytes]byte{1})
	a := &api{System: testsys.New(stores, system.Deps{Presigner: signer})}
	d := rest.Deps{Objects: signedurl.Handler(stores.Objects, signer, stores.Now)}
	for _, apply := range options {
		apply(&d)
	}
	a.handler = rest.New(a.Process.System, d)
	rest.ServeDeliveries(a.handler, craftedClaims, func() []logview.Delivery { return a.deliveries })
	return a
}

// newSystem returns an API without topics on time.Now. A test whose results depend on time must call it in a
// synctest bubble.
func newSystem(t *testing.T, options ...func(*rest.Deps)) *api {
	return newAPIOn(teststore.New(t, teststore.Options{RealTime: true}), options...)
}

// newAPI returns an API with the topic orders and its subscription billing, whose clock stands still. Its handlers for
// metrics and objects are stand-ins.
func newAPI(t testing.TB, options ...func(*rest.Deps)) *api {
	standIns := func(d *rest.Deps) {
		d.Objects = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { _, _ = w.Write([]byte(r.URL.Path)) })
		d.Metrics = http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Content-Type", "text/plain")
			_, _ = w.Write([]byte("up 1\n"))
		})
	}
	a := newAPIOn(teststore.New(t, teststore.Options{Start: now.Time()}), append([]func(*rest.Deps){standIns}, options...)...)
	a.CreateTopic("orders", topics.Config{})
	a.Subscribe("orders", "billing", topics.SubscriptionConfig{})
	return a
}

// newPopulatedAPI is newAPI with one resource for each placeholder of the route patterns.
func newPopulatedAPI(t *testing.T) *api {
	t.Helper()
	a := newAPI(t)
	a.skipSchemas = true
	defer func() { a.skipSchemas = false }()
	a.CreateTopic("orders.dead", topics.Config{})
	a.CreateTopic("orders.green", topics.Config{})
	var split wire.SegmentChange
	a.ok(t, &split, "POST", a.segmentPath()+"/split", "")
	a.ok(t, nil, "PATCH", orders, `{"delays":"allowed"}`)
	results := a.produce(t, strings.Repeat(`{"key":"k"},`, 30)+`{"delay":600}`)
	a.ok(t, nil, "PUT", orders+"/named?name=reminder", `{"delay":600}`)
	segment, _, _ := strings.Cut(results[0].ID, "-")
	neighbor := string(split.Made[0])
	if neighbor == segment {
		neighbor = string(split.Made[1])
	}
	var redrive wire.Redrive
	a.ok(t, &redrive, "POST", orders+"/redrive", "")
	a.ok(t, nil, "DELETE", orders+"/redrive/"+redrive.ID, "")
	a.ok(t, nil, "PUT", "/v1/links/live", `{"target":"orders"}`)
	a.ok(t, nil, "PUT", orders+"/schedules/daily", `{"interval":86400,"message":{}}`)
	a.ok(t, nil, "PUT", billing+"/trigger", `{"lambda":"fn"}`)
	a.fill = strings.NewReplacer(
		"{topic}", "orders", "{subscription}", "billing", "{group}", "index", "{schedule}", "daily", "{link}", "live", "{poll}", "p1",
		"/named", "/named?name=reminder",
		"{segment}", segment, "{neighbor}", neighbor, "redrive/{id}", "redrive/"+redrive.ID,
		"messages/{id}", "messages/"+results[0].ID, "delayed/{id}", "delayed/"+results[30].DelayedID,
		"07dfgkyt91kjqaq7", segment, "kez9k3yr6s4022cc", neighbor, "f3mnexn90qbfrxs3", segment,
		"v7f3g8j0g93jjtjb", string(a.Topic("orders").ID()),
	).Replace
	a.ok(t, nil, "POST", orders+"/readers/index/join", a.fill(`{"member":"web1-x7k2","start":{"{segment}":1,"{neighbor}":0}}`))
	return a
}

// newSystemOn returns the API of a process on a metadata store that other processes may share.
func newSystemOn(t *testing.T, store meta.Store, clock queue.Clock) *api {
	sys := system.New(system.Deps{Meta: store, Blob: memblob.New(t, clock, memblob.Options{}), Clock: clock, IDs: seed.IDs(t)})
	return &api{handler: rest.New(sys, rest.Deps{})}
}

// withDeps returns the API of the same process with other settings.
func (a *api) withDeps(d rest.Deps) *api {
	return &api{System: a.System, handler: rest.New(a.Process.System, d)}
}

// withHook returns the API of a new process, which calls hook after each call to the metadata store.
func (a *api) withHook(hook func(write bool)) *api {
	p := a.NewProcess(testsys.WithMeta(hookedStore{a.Records, hook}))
	return &api{System: a.System, handler: rest.New(p.System, rest.Deps{})}
}

type hookedStore struct {
	meta.Store
	after func(write bool)
}

func (s hookedStore) Get(ctx context.Context, key meta.Key) (meta.Item, error) {
	defer s.after(false)
	return s.Store.Get(ctx, key)
}

func (s hookedStore) GetAll(ctx context.Context, keys []meta.Key) ([]meta.Item, error) {
	defer s.after(false)
	return s.Store.GetAll(ctx, keys)
}

func (s hookedStore) Query(ctx context.Context, q meta.Range) (meta.Page, error) {
	defer s.after(false)
	return s.Store.Query(ctx, q)
}

func (s hookedStore) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	defer s.after(true)
	return s.Store.Apply(ctx, op)
}

func (s hookedStore) Transact(ctx context.Context, ops []meta.Op) ([]meta.Result, error) {
	defer s.after(true)
	return s.Store.Transact(ctx, ops)
}

// segment returns the first open segment of orders.
func (a *api) segment() queue.SegmentID { return a.Topic("orders").Open[0].ID }

func (a *api) segmentPath() string { return orders + "/segments/" + string(a.segment()) }

func (a *api) recordsPath() string { return a.segmentPath() + "/records" }

// messageID returns the ID of the message at an offset of the first open segment of orders.
func (a *api) messageID(offset queue.Offset) string {
	return queue.MessageID{Segment: a.segment(), Offset: offset}.String()
}

// ok makes a request that must succeed, and decodes the response unless into is nil.
func (a *api) ok(t testing.TB, into any, method, target, body string, headers ...string) response {
	t.Helper()
	got := a.do(t, method, target, body, headers...)
	if got.StatusCode >= 300 {
		t.Fatalf("%s %s %.200q: got %d %s, want success", method, target, body, got.StatusCode, got.body)
	}
	if into != nil {
		got.into(t, into)
	}
	return got
}

// get returns the decoded response to a GET that must succeed.
func get[T any](t testing.TB, a *api, target string) (out T) {
	t.Helper()
	a.ok(t, &out, "GET", target, "")
	return out
}

// produce sends comma-separated JSON messages to orders.
func (a *api) produce(t testing.TB, messages string) []wire.ProduceResult {
	t.Helper()
	var out wire.ProduceAnswer
	a.ok(t, &out, "POST", orders+"/messages", `{"messages":[`+messages+`]}`)
	return out.Results
}

// produceBatch sends an encoded batch to orders.
func (a *api) produceBatch(t testing.TB, data []byte, headers ...string) []wire.Run {
	t.Helper()
	var out wire.RunsAnswer
	a.ok(t, &out, "POST", orders+"/messages", string(data), append(headers, "Content-Type", wire.MediaTypeBatch)...)
	return out.Runs
}

// claim claims messages of billing.
func (a *api) claim(t testing.TB, body string) []wire.Message {
	t.Helper()
	var out wire.MessageList
	a.ok(t, &out, "POST", claims, body)
	return out.Messages
}

// wantUndelivered claims from billing, and expects the messages at these offsets, each in its first counted delivery.
func (a *api) wantUndelivered(t testing.TB, offsets ...queue.Offset) {
	t.Helper()
	var got []queue.Offset
	for _, d := range a.Claim("orders", "billing", 100).Deliveries {
		wantEqual(t, "attempt", d.Attempt, 1)
		for i := range d.Count {
			got = append(got, d.Offset+queue.Offset(i))
		}
	}
	wantEqual(t, "claimable offsets", got, offsets)
}

func wantEqual[T any](t testing.TB, what string, got, want T) {
	t.Helper()
	if !reflect.DeepEqual(got, want) {
		t.Errorf("%s:\ngot  %+v\nwant %+v", what, got, want)
	}
}

// wantError expects an entry's or a response's error to have this code and field.
func wantError(t testing.TB, what string, got *wire.Error, code queue.Code, field string) {
	t.Helper()
	var details wire.Details
	if got != nil && got.Details != nil {
		details = *got.Details
	}
	if got == nil || got.Code != code || field != "" && details.Field != field {
		t.Errorf("%s: got error %+v with field %q, want %s with field %q", what, got, details.Field, code, field)
	}
}

// encoded returns a batch of the records.
func encoded(t testing.TB, codec batch.Codec, records ...batch.Record) []byte {
	t.Helper()
	e := batch.NewEncoder(batch.Options{Codec: codec})
	for i := range records {
		if err := e.Add(&records[i]); err != nil {
			t.Fatal(err)
		}
	}
	data, err := e.Finish(nil, [batch.NonceSize]byte{1})
	if err != nil {
		t.Fatal(err)
	}
	return data
}

// deliver returns a claimed delivery of a whole batch.
func deliver(data []byte, count int) logview.Delivery {
	return logview.Delivery{
		Segment: segmentA, Offset: 17, Count: count, Claim: queue.ClaimID{1, 2, 3}, Attempt: 1, ClaimExpires: now + 30_000,
		// MinExpires and MaxExpires say that some messages expire and some never do.
		Ref:  &record.Ref{Kind: record.RefBatch, Count: uint32(count), Len: int64(len(data)), Created: now, MinExpires: 1, MaxExpires: 0},
		Data: data,
	}
}
