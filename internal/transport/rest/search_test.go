package rest_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// searchPages follows the cursors of a search or of a listing of dead letters. It returns each page's summary and, in
// parentheses, how many messages it examined.
func searchPages(t *testing.T, a *api, target string) string {
	t.Helper()
	var pages []string
	for cursor, more := "", true; more && len(pages) < 100; more = cursor != "" {
		page := get[wire.DeadLetterList](t, a, target+"&cursor="+cursor) // it has all fields of a search's response
		pages, cursor = append(pages, fmt.Sprintf("%s(%d)", summary(page.Messages...), page.Examined)), page.NextCursor
	}
	return strings.Join(pages, " ")
}

// compactAll runs the compactor until it has moved the batches in pages and deleted their old copies.
func (a *api) compactAll(t *testing.T, topic string) {
	t.Helper()
	m := a.Topic(topic)
	work := &record.Work{Due: a.Millis(), Segment: m.Open[0].ID, Topic: m.ID()} // only some rolls leave such a record
	a.Must(a.Records.Apply(t.Context(), meta.Put{Record: work, Version: meta.NewVersion(a.Stores.IDs)}))
	compactor := a.NewProcess(func(d *system.Deps) { d.Compact.TargetBytes = 2000 })
	for range 4 {
		a.Advance(queue.GracePeriod + time.Minute)
		a.Must(compactor.Compact.Run(t.Context()))
		a.Must(compactor.Compact.Sweep(t.Context()))
	}
}

func TestSearchByKeyAndHeader(t *testing.T) {
	a := newAPI(t)
	// The batch is sorted by slot, so the message of the key b gets the first offset.
	a.produce(t, `{"key":"a","body":"1","headers":{"kind":"new"}},{"key":"b","body":"2","headers":{"kind":"new"}},{"key":"a","body":"3"}`)
	a.produce(t, `{"key_base64":"+/8=","body":"4","headers":{"sqs:link":"http://x","empty":""}}`)
	a.produce(t, `{"key":"a","body":"expired","ttl":1},{"key":"a","body":"5","headers":{"kind":"old"}}`)
	a.submit(t, []byte("6"), `"format":"payload","key":"a","headers":{"kind":"new"}`)
	a.ok(t, nil, "PUT", orders+"/subscriptions/old", `{"filter":{"headers":{"kind":["old"]}}}`)
	a.Advance(time.Second)
	for query, want := range map[string]string{
		"key=a":                    "1 3 5 6(7)",
		"key=c":                    "(7)",
		"key_base64=%2B/8=":        "4(7)",
		"key_base64=+/8=":          "4(7)",
		"header=kind:new":          "2 1 6(7)",
		"header=kind:ne":           "(7)",
		"header=empty:":            "4(7)",
		"header=sqs:link:http://x": "4(7)",
		"key=a&header=kind:new":    "1 6(7)",
		"key=a&subscription=old":   "5(7)",
		"key=a&limit=2":            "1 3(3) 5 6(4)",
		"key=a&budget=1":           "(1) 1(1) 3(1) (1) (1) 5(1) 6(1)",
		"key=b&budget=2":           "2(2) (2) (2) (1)",

		"key=a&offset=2&segment=" + string(a.segment()): "3 5 6(5)",
		"key=a&from=" + (now + 1).String():              "(0)",
	} {
		wantEqual(t, query, searchPages(t, a, orders+"/messages?"+query), want)
	}
}

func TestSearchByKeySkipsOtherSegmentsAndBodies(t *testing.T) {
	a := newAPI(t)
	padding := strings.Repeat("x", 100_000)
	a.produce(t, `{"key":"a","body":"before"}`)
	a.Advance(time.Second) // segments are listed by creation time
	a.ok(t, nil, "POST", a.segmentPath()+"/split", "")
	a.produce(t, `{"key":"b","body":"other segment"}`)
	a.submit(t, []byte(padding), `"format":"payload","key":"order-2"`)
	a.produce(t, `{"key":"order-2","body":"`+padding+`"}`)
	a.produce(t, `{"key":"a","body":"after"}`)

	page, calls := getCold[wire.MessageList](t, a, "orders", "/messages?key=a")
	wantEqual(t, "matches", summary(page.Messages...), "before after")
	wantEqual(t, "examined", page.Examined, 4)
	teststore.WantOps(t, "search", calls, "get head 2, get object 1, get payload 2")
	if read := calls.Row("get object").Bytes; read > 200 {
		t.Errorf("the search read %d bytes of objects, want only one index", read)
	}
	wantEqual(t, "across segments", searchPages(t, a, orders+"/messages?key=a&limit=1"), "before(1) after(3)")
}

func TestSearchStopsAtItsLimitOfIndexes(t *testing.T) {
	a := newAPI(t)
	for range 2050 {
		a.Send("orders", produce.Message{Key: []byte("b")})
	}
	a.produce(t, `{"key":"a","body":"last"}`)
	wantEqual(t, "pages", searchPages(t, a, orders+"/messages?key=a"), "(2048) last(3)")
}

// newAPIWithPages returns an API whose topic has two pages of refs. The messages 1, 31 and 61 have the key k1.
func newAPIWithPages(t *testing.T) *api {
	a := newAPI(t)
	for i := range 70 {
		a.Send("orders", produce.Message{Key: fmt.Append(nil, "k", i%30), Body: fmt.Append(nil, i)})
	}
	return a
}

func TestSearchFollowsForksAndLinks(t *testing.T) {
	a := newAPIWithPages(t)
	a.ok(t, nil, "POST", orders+"/fork", `{"to":"copy"}`)
	a.ok(t, nil, "PUT", "/v1/links/live", `{"target":"orders"}`)
	a.produce(t, `{"key":"k1","body":"parent"}`)
	wantEqual(t, "link", searchPages(t, a, "/v1/topics/live/messages?key=k1&body_bytes=2"), "1 31 61 pa/6(71)")
	wantEqual(t, "fork", searchPages(t, a, "/v1/topics/copy/messages?key=k1"), "1 31 61(70)")
}

func TestSearchFollowsBatchesThatWereCompacted(t *testing.T) {
	a := newAPIWithPages(t)
	// This process caches the pages without their batches. Its clock stands still, so it still has them later.
	a.Restart(func(d *system.Deps) { d.Clock = now.Time })
	a = a.withDeps(rest.Deps{})
	wantEqual(t, "listed", get[wire.DeadLetterReasons](t, a, orders+"/dead-letters/reasons").Examined, 70)
	a.compactAll(t, "orders")
	calls := a.Count(func() { wantEqual(t, "matches", searchPages(t, a, orders+"/messages?key=k1"), "1 31 61(70)") })
	// The first 32 reads find that the payload records of the cached page are gone.
	teststore.WantOps(t, "search", calls, "get 32, get head 2, get object 2, get payload 6, query page 1")
}

func TestSearchFailsInsteadOfMissingAMatch(t *testing.T) {
	a := newAPI(t)
	a.produce(t, `{"key":"a","body":"`+strings.Repeat("x", 100_000)+`"}`)
	plan := fault.NewPlan(fault.Options{}, fault.Rule{Op: "get object", Nth: 1, Fault: fault.FailBefore})
	a.handler = rest.New(a.NewProcess(testsys.WithFaults(plan)).System, rest.Deps{})
	wantError(t, "first attempt", new(a.do(t, "GET", orders+"/messages?key=a", "").apiError()), queue.CodeUnavailable, "")
	wantEqual(t, "second attempt", searchPages(t, a, orders+"/messages?key=a&body_bytes=1"), "x/100000(1)")
}
