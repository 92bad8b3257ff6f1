package target

import (
	"net/http"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/transport/sqsmsg"
	"github.com/spillway-mq/spillway/pkg/batch"
)

const (
	parent      = "00-0123456789abcdef0123456789abcdef-fedcba9876543210-01"
	otherParent = "00-0123456789abcdef0123456789abcdef-1111111111111111-01"
)

type headers = map[string]string

// batchWithHeaders returns a batch with one message for each set of headers.
func batchWithHeaders(t *testing.T, all ...headers) trigger.Batch {
	t.Helper()
	b := batchOf(make([]string, len(all))...)
	for i, h := range all {
		var err error
		if b.Messages[i].Headers, err = batch.MakeHeaders(h); err != nil {
			t.Fatal(err)
		}
	}
	return b
}

func TestWebhookGetsTheTraceThatItsMessagesShare(t *testing.T) {
	requests := make(chan http.Header, 1)
	post := startWebhook(t, func(_ http.ResponseWriter, r *http.Request) { requests <- r.Header })
	traced := headers{"traceparent": parent, "tracestate": "a=1"}
	spilled, body := sqsmsg.Encode([]sqsmsg.Attribute{
		{Name: "large", Type: sqsmsg.TypeString, Value: []byte(strings.Repeat("x", 20_000))},
		{Name: "traceparent", Type: sqsmsg.TypeString, Value: []byte(parent)},
	}, nil)
	large := batchWithHeaders(t, spilled)
	large.Messages[0].Body = body
	for name, c := range map[string]struct {
		batch trigger.Batch
		want  string
	}{
		"one message":          {batchWithHeaders(t, traced), parent + " a=1"},
		"the same trace":       {batchWithHeaders(t, traced, traced), parent + " a=1"},
		"different states":     {batchWithHeaders(t, traced, headers{"traceparent": parent}, traced), parent},
		"different parents":    {batchWithHeaders(t, traced, headers{"traceparent": otherParent}), ""},
		"one without a trace":  {batchWithHeaders(t, traced, nil), ""},
		"an invalid parent":    {batchWithHeaders(t, headers{"traceparent": parent + "\r\nX: y", "tracestate": "a=1"}), ""},
		"an invalid state":     {batchWithHeaders(t, headers{"traceparent": parent, "tracestate": "a=1\r\nX: y"}), parent},
		"large SQS attributes": {large, parent},
	} {
		if result := post("", c.batch); result.Err != nil {
			t.Fatalf("%s: %v", name, result.Err)
		}
		h := <-requests
		if got := strings.Join(append(h.Values("traceparent"), h.Values("tracestate")...), " "); got != c.want {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}

func TestEventHasTheTraceOfEachMessage(t *testing.T) {
	b := batchWithHeaders(t,
		headers{"traceparent": parent}, headers{"traceparent": otherParent, sqsmsg.HeaderTrace: "Root=own"}, headers{"traceparent": "bad"})
	got := records[eventRecord](t, new(Options).event(&b, 0))
	for i, want := range [][2]string{
		{parent, "Root=1-01234567-89abcdef0123456789abcdef;Parent=fedcba9876543210;Sampled=1"}, {otherParent, "Root=own"}, {"bad", ""},
	} {
		if r := got[i]; [2]string{r.MessageAttributes["traceparent"].String, r.Attributes.Trace} != want {
			t.Errorf("record %d: got %+v, want %q", i, r, want)
		}
	}
}
