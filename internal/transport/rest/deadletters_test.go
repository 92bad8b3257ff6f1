package rest_test

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/features/redrive"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

const (
	dead        = "/v1/topics/dead"
	deadLetters = dead + "/dead-letters?"
)

// newDeadLetterAPI returns an API in which billing sends its dead letters to the topic dead.
func newDeadLetterAPI(t *testing.T) *api {
	a := newAPI(t)
	a.CreateTopic("dead", topics.Config{})
	a.ok(t, nil, "PATCH", billing, `{"max_deliveries":5,"dead_letter_topic":"dead"}`)
	return a
}

// fail produces one message for each body, with the body as its key, and dead-letters it.
func (a *api) fail(t *testing.T, reason string, bodies ...string) {
	t.Helper()
	a.skipSchemas = true
	defer func() { a.skipSchemas = false }()
	for _, body := range bodies {
		a.produce(t, `{"key":"`+body+`","body":"`+body+`"}`)
		a.ok(t, nil, "POST", billing+"/release", `{"receipts":["`+a.claim(t, "")[0].Receipt+`"],"dead_letter":true,"reason":"`+reason+`"}`)
	}
}

// deadID returns the ID of the dead letter with a key.
func (a *api) deadID(t *testing.T, key string) string {
	t.Helper()
	return get[wire.MessageList](t, a, dead+"/messages?key="+key).Messages[0].ID
}

// redriveIDs runs a redrive of some dead letters to its end.
func (a *api) redriveIDs(t *testing.T, ids ...string) wire.Redrive {
	t.Helper()
	return a.runRedrive(t, wire.RedriveRequest{Filter: wire.RedriveFilter{IDs: ids}})
}

func TestDeadLettersAreListedFromTheSubscriptionOfARedrive(t *testing.T) {
	a := newDeadLetterAPI(t)
	a.fail(t, "timeout", "a", "b", "c", "d")
	page, calls := getCold[wire.DeadLetterList](t, a, "dead", "/dead-letters")
	wantEqual(t, "without a subscription", page.Subscription+summary(page.Messages...), "a b c d")
	wantEqual(t, "reason", page.Messages[0].Headers[queue.HeaderDeadReason], "timeout")
	teststore.WantOps(t, "without a subscription", calls, "get head 1, get name 1, get payload 4, query topic 1")

	a.redriveIDs(t, a.deadID(t, "b"))
	wantEqual(t, "redriven", summary(a.claim(t, "")...), "b")
	var claimed wire.MessageList
	a.ok(t, &claimed, "POST", dead+"/subscriptions/redrive/claims", `{"max_messages":2}`)
	acked := slices.IndexFunc(claimed.Messages, func(m wire.Message) bool { return m.Key == "a" })
	a.ok(t, nil, "POST", dead+"/subscriptions/redrive/ack", `{"receipts":["`+claimed.Messages[acked].Receipt+`"]}`)
	page, calls = getCold[wire.DeadLetterList](t, a, "dead", "/dead-letters")
	wantEqual(t, "claimed and unread", page.Subscription+": "+summary(page.Messages...), "redrive: c d")
	teststore.WantOps(t, "with a subscription", calls, "get cursor 1, get head 1, get name 1, get payload 2, query topic 1")

	a.ok(t, nil, "PUT", dead+"/subscriptions/alerts", `{"start":"latest"}`)
	a.fail(t, "timeout", "e")
	wantError(t, "two subscriptions", new(a.do(t, "GET", deadLetters, "").apiError()), queue.CodeInvalidArgument, "subscription")
	wantError(t, "unknown", new(a.do(t, "GET", deadLetters+"subscription=x", "").apiError()), queue.CodeSubscriptionNotFound, "")
	wantEqual(t, "alerts", searchPages(t, a, deadLetters+"subscription=alerts"), "e(1)")
	a.ok(t, nil, "PATCH", dead+"/subscriptions/redrive", `{"filter":{"headers":{"kind":["new"]}}}`)
	wantEqual(t, "excluded by the filter", searchPages(t, a, deadLetters+"subscription=redrive"), "(3)")
	a.ok(t, nil, "POST", dead+"/subscriptions/alerts/purge", "")
	wantEqual(t, "purged", searchPages(t, a, deadLetters+"subscription=alerts"), "(0)")
}

func TestDeadLettersAreFilteredAndGrouped(t *testing.T) {
	a := newDeadLetterAPI(t)
	a.fail(t, "invalid", "a")
	a.fail(t, "timeout", "b")
	a.Advance(time.Second)
	a.ok(t, nil, "POST", dead+"/segments/"+string(a.Topic("dead").Open[0].ID)+"/split", "")
	a.fail(t, "timeout", "order-1", "order-2") // one in each new segment
	// A producer's headers do not make a dead letter, because a redrive does not trust them either.
	a.ok(t, nil, "POST", dead+"/messages", `{"messages":[{"body":"forged","headers":{"`+queue.HeaderDeadReason+`":"invalid"}}]}`)
	for query, want := range map[string]string{
		"reason=invalid":                             "a(5)",
		"reason=invalid&budget=2":                    "a(2) (2) (1)",
		"reason=invalid&source_topic=orders":         "a(5)",
		"reason=invalid&source_subscription=billing": "a(5)",
		"source_topic=other":                         "(5)",
		"source_subscription=other":                  "(5)",
	} {
		wantEqual(t, query, searchPages(t, a, deadLetters+query), want)
	}
	reasons, calls := getCold[wire.DeadLetterReasons](t, a, "dead", "/dead-letters/reasons")
	first, later := wire.Time(now), wire.Time(now+1000)
	wantEqual(t, "reasons", reasons, wire.DeadLetterReasons{Examined: 5, Reasons: []wire.DeadLetterReason{
		{Reason: "timeout", Messages: 3, FirstAt: first, LastAt: later},
		{Reason: "", Messages: 1, FirstAt: later, LastAt: later},
		{Reason: "invalid", Messages: 1, FirstAt: first, LastAt: first},
	}})
	teststore.WantOps(t, "reasons", calls, "get head 3, get name 1, query topic 1")
}

func TestReasonsContinueAfterTheirLimitOfGroups(t *testing.T) {
	a := newDeadLetterAPI(t)
	for i := range redrive.MaxReasons + 2 {
		a.fail(t, fmt.Sprint("error ", i), "a")
	}
	a.compactAll(t, "dead")
	page := get[wire.DeadLetterReasons](t, a, dead+"/dead-letters/reasons")
	rest := get[wire.DeadLetterReasons](t, a, dead+"/dead-letters/reasons?cursor="+page.NextCursor)
	wantEqual(t, "groups and examined", []int{len(page.Reasons), int(page.Examined), len(rest.Reasons), int(rest.Examined)}, []int{100, 100, 2, 2})
	wantEqual(t, "last cursor", rest.NextCursor, "")
	found, calls := getCold[wire.DeadLetterList](t, a, "dead", "/dead-letters?reason=error+7")
	wantEqual(t, "compacted dead letter", summary(found.Messages...), "a")
	teststore.WantOps(t, "compacted dead letter", calls, "get head 1, get name 1, get object 1, query page 2, query topic 1")
}

func TestUnreadableDeadLetterIsListedWithItsReason(t *testing.T) {
	a := newDeadLetterAPI(t)
	a.fail(t, "lost", "x")
	a.fail(t, "timeout", "a")
	a.Must(a.Records.Apply(t.Context(), meta.Delete{Key: record.PayloadKey(a.firstRef(t, "dead").Object), Kind: meta.KindPayload}))
	for _, query := range []string{"", "?body_bytes=5"} {
		page, _ := getCold[wire.DeadLetterList](t, a, "dead", "/dead-letters"+query)
		wantEqual(t, "page", summary(page.Messages...), "!corrupt a")
		wantEqual(t, "reason", page.Messages[0].Headers[queue.HeaderDeadReason], "lost")
	}
}

// Scattered redrives make the cursor too large for one record, so the unfinished dead letters move to leaves.
func TestDeadLettersInLeavesAreListed(t *testing.T) {
	for _, config := range []string{`{}`, `{"ordering":"key"}`} {
		a := newDeadLetterAPI(t)
		a.Restart(func(d *system.Deps) { d.MaxCursorBytes = 40 })
		a = a.withDeps(rest.Deps{})
		a.ok(t, nil, "PUT", dead+"/subscriptions/look", config)
		var ids, want []string
		for i := range 40 {
			a.fail(t, "timeout", fmt.Sprint("m", i))
			if i%2 == 0 {
				want = append(want, fmt.Sprint("m", i))
			} else {
				ids = append(ids, queue.MessageID{Segment: a.Topic("dead").Open[0].ID, Offset: queue.Offset(i)}.String())
			}
		}
		if config != `{}` { // with ordering, only messages that a claim has reached move to leaves
			receipts := testsys.Receipts(a.Claim("dead", "look", 40))
			a.Must(a.Consume.Release(t.Context(), "dead", "look", receipts, consume.ReleaseOptions{Uncounted: true}))
		}
		wantEqual(t, "moved", a.redriveIDs(t, ids...).Moved, 20)
		if !slices.ContainsFunc(a.Records.All(), func(item meta.Item) bool {
			cur, ok := item.Record.(*record.Cursor)
			return ok && cur.Leaf != ""
		}) {
			t.Fatalf("%s: the cursor has no leaves", config)
		}
		// A budget of 1 is too small to read all leaves at once.
		for _, query := range []string{"", "limit=3", "budget=1"} {
			got := regexp.MustCompile(`m\d+`).FindAllString(searchPages(t, a, deadLetters+query), -1)
			wantEqual(t, config+" "+query, got, want)
		}
		wantEqual(t, "skipped", a.redriveIDs(t, ids[0], a.deadID(t, "m2")).SkippedIDs, ids[:1])
	}
}

func TestDeadLettersOfForksAndLinks(t *testing.T) {
	a := newDeadLetterAPI(t)
	a.fail(t, "timeout", "a", "b")
	a.ok(t, nil, "POST", dead+"/fork", `{"to":"copy"}`)
	a.ok(t, nil, "PUT", "/v1/links/failed", `{"target":"dead"}`)
	a.fail(t, "timeout", "c")
	a.redriveIDs(t, a.deadID(t, "a"))
	wantEqual(t, "link", searchPages(t, a, "/v1/topics/failed/dead-letters?"), "b c(2)")
	wantEqual(t, "fork", searchPages(t, a, "/v1/topics/copy/dead-letters?"), "a b(2)")
}

func TestDeadLettersHideSourcesOutsideThePrefixes(t *testing.T) {
	a := newDeadLetterAPI(t)
	a.fail(t, "timeout", "a")
	a = a.withDeps(rest.Deps{Tokens: []rest.Token{{Secret: "s", Rights: []rest.Right{rest.RightConsume}, Prefixes: []string{"dead"}}}})
	const bySource = "/messages?header=" + queue.HeaderDeadSourceTopic + ":"
	for _, target := range []string{"/dead-letters", "/dead-letters?body_bytes=1", "/messages?key=a", "/messages?key=a&body_bytes=0"} {
		var page wire.DeadLetterList
		a.ok(t, &page, "GET", dead+target, "", "Authorization", "Bearer s")
		wantEqual(t, target, page.Messages[0].Headers[queue.HeaderDeadSourceTopic], record.HiddenName)
		wantEqual(t, target, page.Messages[0].Headers[queue.HeaderDeadSubscription], record.HiddenName)
	}
	for _, target := range []string{"/dead-letters?source_topic=", "/dead-letters/reasons?source_topic=", bySource} {
		wantError(t, target, new(a.do(t, "GET", dead+target+"orders", "", "Authorization", "Bearer s").apiError()), queue.CodeForbidden, "")
		a.ok(t, nil, "GET", dead+target+"dead.other", "", "Authorization", "Bearer s")
	}
}

func TestRedriveByIDReportsWhatItSkipped(t *testing.T) {
	a := newDeadLetterAPI(t)
	a.fail(t, "timeout", "a", "b")
	idA, idB := a.deadID(t, "a"), a.deadID(t, "b")
	a.redriveIDs(t, idA)
	got := a.redriveIDs(t, idB, idA)
	wantEqual(t, "counts", []uint64{got.Moved, got.Skipped, got.Left}, []uint64{1, 1, 0})
	wantEqual(t, "IDs", [][]string{got.Filter.IDs, got.SkippedIDs}, [][]string{{idA, idB}, {idA}})
	for ids, field := range map[string]string{
		`[]`: "filter.ids", `["` + idA + `","x"]`: "filter.ids[1]",
		`[` + strings.Repeat(`"`+idA+`",`, wire.MaxRedriveIDs) + `"` + idA + `"]`: "filter.ids",
	} {
		wantError(t, ids, new(a.do(t, "POST", dead+"/redrive", `{"filter":{"ids":`+ids+`}}`).apiError()), queue.CodeInvalidArgument, field)
	}
}
