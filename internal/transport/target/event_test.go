package target

import (
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/aws/invoke"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/transport/sqsmsg"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const segment = "f3mnexn90qbfrxs3"

func batchOf(bodies ...string) trigger.Batch {
	b := trigger.Batch{Topic: "orders", Subscription: "billing", Hops: 9, Messages: make([]trigger.Message, len(bodies))}
	for i, body := range bodies {
		m := &b.Messages[i]
		m.ID, m.Body = queue.MessageID{Segment: segment, Offset: queue.Offset(i)}, []byte(body)
		m.Hops, m.ClaimedFrom = 3, &record.Segment{}
		m.Receipt = queue.Receipt{Segment: segment, Lo: m.ID.Offset, Hi: m.ID.Offset + 1}
	}
	return b
}

func records[T any](t *testing.T, e event) []T {
	t.Helper()
	var out map[string][]T
	if err := json.Unmarshal(e.json, &out); err != nil {
		t.Fatal(err)
	}
	return out["Records"]
}

func TestEventMatchesTheSQSFormat(t *testing.T) {
	b := batchOf("hello")
	m := &b.Messages[0]
	headers, _ := sqsmsg.Encode([]sqsmsg.Attribute{{Name: "raw", Type: "Binary", Value: []byte{0xff}}}, nil)
	headers[queue.HeaderHops], headers["spillway-dead-letter-reason"] = "2", "why"
	m.Headers, _ = batch.MakeHeaders(headers)
	m.Key, m.DedupID, m.Attempt, m.Created, m.Visible = []byte("k"), []byte("d"), 2, 1000, 2000
	const lists = `"stringListValues":[],"binaryListValues":[]`
	want := event{json: []byte(`{"Records":[{"messageId":"` + segment + `-0","receiptHandle":"` + m.Receipt.String() + `",
		"body":"hello","md5OfBody":"5d41402abc4b2a76b9719d911017c592","md5OfMessageAttributes":"a0a6da3e2f79fced4ae30c6dcd31f683",
		"attributes":{"ApproximateReceiveCount":"2","SentTimestamp":"1000","SenderId":"123456789012",
			"ApproximateFirstReceiveTimestamp":"2000","MessageGroupId":"k","MessageDeduplicationId":"d","SpillwaySubscription":"billing"},
		"messageAttributes":{"raw":{"binaryValue":"/w==","dataType":"Binary",` + lists + `},
			"spillway-dead-letter-reason":{"stringValue":"why","dataType":"String",` + lists + `},
			"spillway-hops":{"stringValue":"3","dataType":"String",` + lists + `}},
		"eventSource":"aws:sqs","eventSourceARN":"arn:aws:sqs:eu-west-1:123456789012:orders","awsRegion":"eu-west-1"}]}`)}
	o := &Options{Region: "eu-west-1", Account: "123456789012"}
	if got := o.event(&b, 0); !reflect.DeepEqual(records[any](t, got), records[any](t, want)) {
		t.Errorf("got  %s\nwant %s", got.json, want.json)
	}
	b.Subscription = "sqs"
	if got := o.event(&b, 0).ids[0]; got != string(sqsmsg.Identity{ID: m.ID}.AppendMessageID(nil)) {
		t.Errorf("got messageId %s, want the one that SendMessage returns", got)
	}
}

func TestBodiesAreEncodedWithoutLoss(t *testing.T) {
	for body, encoding := range map[string]string{"": "", "ä\x00\"<\u2028": "", "\xff": "base64", strings.Repeat("\x01", 1<<20): "base64"} {
		e := new(Options).event(new(batchOf(body)), 0)
		if encoding != "" {
			body = base64.StdEncoding.EncodeToString([]byte(body))
		}
		if r := records[eventRecord](t, e)[0]; r.Body != body || r.Attributes.BodyEncoding != encoding || len(e.json) > invoke.MaxBytes {
			t.Errorf("got event %.300s, want body %.20q with encoding %q within the size limit", e.json, body, encoding)
		}
	}
}

func TestResponsesAreParsedForFailures(t *testing.T) {
	failures := func(list string) string { return `{"batchItemFailures":` + list + `}` }
	for want, responses := range map[string][]string{
		"[]":    {"", "null", "{}", "ok", `"ok"`, "7", "[1]", `{"statusCode":500}`, failures("null"), failures("[]"), "{done}", "{}\n{}\n"},
		"[1]":   {failures(`[{"itemIdentifier":"b"},{"itemIdentifier":"b"}]`), "\ufeff" + `{"BatchItemFailures":[{"ItemIdentifier":"b"}]}` + "\r\n"},
		"[0 2]": {failures(`[{"itemIdentifier":"a"}]`)},
		"all": {
			failures(`[{"itemIdentifier":""}]`), failures(`[{"itemIdentifier":null}]`), failures(`[{"id":"a"}]`), failures(`["a"]`),
			failures(`[{"itemIdentifier":"a"},{"itemIdentifier":"z"}]`), failures(`[{"itemIdentifier":1}]`), failures(`"a"`),
			"handling 3\n" + failures(`[{"itemIdentifier":"b"}]`), failures(`[{"itemIdentifier":"b"}]`) + "\ndone",
			`{"level":"info"}` + "\n" + failures(`[{"itemIdentifier":"b"}]`), failures("[]") + failures(`[{"itemIdentifier":"b"}]`),
			`{'batchItemFailures': [{'itemIdentifier': 'b'}]}`, `{"batch_item_failures":[{"item_identifier":"b"}]}`,
			`"{\"batchItemFailures\":[]}"`, `{"statusCode":200,"body":` + failures(`[{"itemIdentifier":"b"}]`) + `}`,
			strings.Join(strings.Split(failures(`[{"itemIdentifier":"b"}]`), ""), "\x00"),
			`{"batchItemFailures":[{"itemIdent`, `{"batchIt`, `{"handled":2,`,
		},
	} {
		for _, response := range responses {
			if got := outcome(event{ids: []string{"a", "b", "a"}}.parseResponse([]byte(response))); got != want {
				t.Errorf("%s: got failures %s, want %s", response, got, want)
			}
		}
	}
}

func outcome(r trigger.Result) string {
	switch {
	case r.Throttled:
		return "uncounted"
	case r.Err != nil:
		return "all"
	}
	return fmt.Sprint(r.Failed)
}

func TestLargeBatchTakesSeveralCalls(t *testing.T) {
	b := batchOf(slices.Repeat([]string{strings.Repeat("\x01", 400<<10)}, 4)...)
	down, second := trigger.Result{Err: errors.New("down")}, trigger.Result{Failed: []int{1}}
	for want, row := range map[string]struct {
		ordered bool
		results []trigger.Result
	}{
		"[1 3]":   {false, []trigger.Result{second, second}},
		"[2 3]":   {false, []trigger.Result{{}, down}},
		"all":     {false, []trigger.Result{down}},
		"[1 2 3]": {true, []trigger.Result{second}},
	} {
		b.Ordered = row.ordered
		calls := 0
		got := new(Options).deliver(&b, func(e event) trigger.Result {
			if len(e.json) > invoke.MaxBytes || e.ids[0] != b.Messages[2*calls].ID.String() {
				t.Errorf("call %d: got %d bytes with IDs %v, want the next messages within the size limit", calls, len(e.json), e.ids)
			}
			calls++
			return row.results[calls-1]
		})
		if outcome(got) != want {
			t.Errorf("got failures %s, want %s", outcome(got), want)
		}
	}
}

func TestUnsentPartOfALargeBatchIsReported(t *testing.T) {
	down := errors.New("down")
	overloaded := trigger.Result{Err: down, Throttled: true, Overloaded: true, RetryAfter: time.Minute}
	for name, row := range map[string]struct {
		results []trigger.Result
		stale   bool
		want    trigger.Result
	}{
		"first call fails":      {[]trigger.Result{{Err: down}}, false, trigger.Result{Err: down, Unsent: 2}},
		"second call fails":     {[]trigger.Result{{}, {Err: down}}, false, trigger.Result{Failed: []int{2, 3}, Reason: "down"}},
		"second call throttled": {[]trigger.Result{{}, overloaded}, false, trigger.Result{Failed: []int{2, 3}, Unsent: 2, Overloaded: true, RetryAfter: time.Minute}},
		"purged meanwhile":      {[]trigger.Result{{}}, true, trigger.Result{Failed: []int{2, 3}, Unsent: 2}},
	} {
		b := batchOf(slices.Repeat([]string{strings.Repeat("\x01", 400<<10)}, 4)...)
		b.Stale = func() bool { return row.stale }
		calls := 0
		got := new(Options).deliver(&b, func(event) trigger.Result {
			calls++
			return row.results[calls-1]
		})
		if fmt.Sprint(got) != fmt.Sprint(row.want) {
			t.Errorf("%s: got %+v, want %+v", name, got, row.want)
		}
	}
}

func TestEventHasFeaturesAndProgress(t *testing.T) {
	b := batchOf("hello")
	b.Features = []string{"results", "jobs"}
	b.Messages[0].Headers, _ = batch.MakeHeaders(map[string]string{queue.HeaderProgress: "40"})
	var got struct {
		Records  []eventRecord
		Features []string
	}
	if err := json.Unmarshal(new(Options).event(&b, 0).json, &got); err != nil {
		t.Fatal(err)
	}
	if progress := got.Records[0].MessageAttributes[queue.HeaderProgress].String; progress != "40" || !slices.Equal(got.Features, b.Features) {
		t.Errorf("got the progress %q and the features %v", progress, got.Features)
	}
}
