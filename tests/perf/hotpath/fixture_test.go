package hotpath

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

const (
	batchSize = 100  // messages per request
	bodyBytes = 1000 // per message
	messages  = "/v1/topics/orders/messages"
	billing   = "/v1/topics/orders/subscriptions/billing"
)

// fixture is a system with one topic and one subscription. It is not safe for concurrent use.
type fixture struct {
	*testsys.System
	handler http.Handler
	out     sink
}

// newFixture creates a topic with the given number of segments on "memory" or "embedded" stores. The memory store
// validates every record, so its own share of the cost is larger than a real store's.
func newFixture(tb testing.TB, store string, segments int) *fixture {
	tb.Helper()
	stores := teststore.New(tb, teststore.Options{RealTime: true})
	// The stores are not counted, because the meter would add allocations of its own.
	deps := system.Deps{Meta: stores.Records, Blob: stores.Objects}
	if store == "embedded" {
		deps.Meta, deps.Blob = teststore.OpenEmbedded(tb, time.Now)
	}
	s := testsys.New(stores, deps)
	fx := &fixture{System: s, handler: rest.New(s.Process.System, rest.Deps{BodyBytes: 128 << 20}), out: sink{header: http.Header{}}}
	fx.must(tb, fx.request(tb, "PUT", "/v1/topics/orders", fmt.Appendf(nil, `{"scaling":{"min_segments":%d}}`, segments)))
	fx.must(tb, fx.request(tb, "PUT", billing, []byte(`{"start":"earliest"}`)))
	return fx
}

// call is a request that can be sent repeatedly.
type call struct {
	request *http.Request
	body    *bytes.Reader
}

func (fx *fixture) request(tb testing.TB, method, target string, body []byte, headers ...string) *call {
	tb.Helper()
	u, err := url.Parse(target)
	if err != nil {
		tb.Fatal(err)
	}
	reader := bytes.NewReader(body)
	req := &http.Request{
		Method: method, URL: u, Host: "localhost", Header: http.Header{}, Body: io.NopCloser(reader), ContentLength: int64(len(body)),
	}
	for i := 0; i+1 < len(headers); i += 2 {
		req.Header.Set(headers[i], headers[i+1])
	}
	return &call{req.WithContext(tb.Context()), reader}
}

// must sends a request that has to succeed.
func (fx *fixture) must(tb testing.TB, c *call) {
	if _, err := c.body.Seek(0, io.SeekStart); err != nil {
		tb.Fatal(err)
	}
	fx.out.reset()
	fx.handler.ServeHTTP(&fx.out, c.request)
	if fx.out.status >= http.StatusBadRequest {
		tb.Fatalf("%s %s: %d %s", c.request.Method, c.request.URL, fx.out.status, fx.out.body.String())
	}
}

// sink is an http.ResponseWriter that reuses its buffer.
type sink struct {
	header http.Header
	body   bytes.Buffer
	status int
}

func (s *sink) reset() {
	clear(s.header)
	s.body.Reset()
	s.status = 0
}

// Header implements http.ResponseWriter.
func (s *sink) Header() http.Header { return s.header }

// Write implements http.ResponseWriter.
func (s *sink) Write(b []byte) (int, error) { return s.body.Write(b) }

// WriteHeader implements http.ResponseWriter.
func (s *sink) WriteHeader(status int) { s.status = status }

// body returns a message body that resembles an application's JSON: it has a few quotes to escape, and nothing else.
func body(i int) string {
	text := fmt.Sprintf(`{"order":%d,"note":"`, i)
	return text + strings.Repeat("x", bodyBytes-len(text)-2) + `"}`
}

// jsonBody returns the body of a produce request for n messages. form is "text" or "base64"; keys adds a key to each.
func jsonBody(tb testing.TB, n int, form string, keys bool) []byte {
	tb.Helper()
	in := wire.ProduceRequest{Messages: make([]wire.MessageIn, n)}
	for i := range in.Messages {
		text := body(i)
		if form == "base64" {
			in.Messages[i].BodyBase64 = wire.Text(base64.StdEncoding.EncodeToString([]byte(text)))
		} else {
			in.Messages[i].Body = wire.Text(text)
		}
		if keys {
			in.Messages[i].Key = fmt.Sprintf("customer-%d", i)
		}
	}
	out, err := json.Marshal(in)
	if err != nil {
		tb.Fatal(err)
	}
	return out
}

// encoded returns a batch of n messages, as pkg/client sends it.
func (fx *fixture) encoded(tb testing.TB, n int) []byte {
	tb.Helper()
	enc := batch.NewEncoder(batch.Options{})
	for i := range n {
		key := fmt.Appendf(nil, "customer-%d", i)
		if err := enc.Add(&batch.Record{Slot: queue.SlotOf(key), Key: key, Body: []byte(body(i))}); err != nil {
			tb.Fatal(err)
		}
	}
	out, err := enc.Finish(nil, fx.IDs.Nonce())
	if err != nil {
		tb.Fatal(err)
	}
	return out
}

// receipts returns the receipts of the JSON claim response in the sink.
func (fx *fixture) receipts(tb testing.TB) []string {
	tb.Helper()
	var list wire.MessageList
	if err := json.Unmarshal(fx.out.body.Bytes(), &list); err != nil {
		tb.Fatal(err)
	}
	if len(list.Messages) != batchSize {
		tb.Fatalf("claimed %d messages, want %d", len(list.Messages), batchSize)
	}
	out := make([]string, len(list.Messages))
	for i := range list.Messages {
		out[i] = list.Messages[i].Receipt
	}
	return out
}
