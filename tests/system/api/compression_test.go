package api

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/background/compact"
	"github.com/spillway-mq/spillway/internal/store/blob/signedurl"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/internal/transport/sqsapi"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// compressionFixture is a server on memory stores with the settings used on AWS.
type compressionFixture struct {
	*testsys.System
	url string
}

func newCompressionFixture(t *testing.T) *compressionFixture {
	stores := teststore.New(t, teststore.Options{})
	signer := signedurl.NewSigner([signedurl.KeyBytes]byte{1})
	profile := testsys.ProfileAmong(t, system.Lambda(), system.AWSProcess())
	s := testsys.New(stores, system.Deps{Presigner: signer, Profile: profile, Compact: compact.Tuning{TargetBytes: 50_000}})
	server := httptest.NewServer(rest.New(s.System, rest.Deps{
		SQS:     sqsapi.ForSystem(s.System, sqsapi.Deps{Authenticate: sqsapi.Anyone}),
		Objects: signedurl.Handler(stores.Objects, signer, stores.Now),
	}))
	t.Cleanup(server.Close)
	return &compressionFixture{s, server.URL}
}

// do sends a request with pairs of header names and values, and returns the body of its response.
func (f *compressionFixture) do(method, url, body string, headers ...string) []byte {
	f.T.Helper()
	if strings.HasPrefix(url, "/") {
		url = f.url + url
	}
	req, err := http.NewRequestWithContext(f.T.Context(), method, url, strings.NewReader(body))
	f.Must(err)
	req.Header.Set("Content-Type", "application/json")
	for pair := range slices.Chunk(headers, 2) {
		req.Header.Set(pair[0], pair[1])
	}
	resp, err := http.DefaultClient.Do(req) // #nosec G704 -- the test's own server
	f.Must(err)
	data, err := io.ReadAll(resp.Body)
	f.Must(err)
	f.Must(resp.Body.Close())
	if resp.StatusCode >= http.StatusMultipleChoices {
		f.T.Fatalf("%s %s: got status %d: %s", method, url, resp.StatusCode, data)
	}
	return data
}

type returnedMessage struct {
	ID, Body, Receipt string
	Reference         *wire.Reference
}

// messages sends a request for a path below /v1/topics/, and returns the messages of its response.
func (f *compressionFixture) messages(method, path, body string) []returnedMessage {
	f.T.Helper()
	var list struct{ Messages, Records []returnedMessage }
	f.Must(json.Unmarshal(f.do(method, "/v1/topics/"+path, body), &list))
	return append(list.Messages, list.Records...)
}

// bodyOf returns the body of message n. Three of them are too large for a payload record unless they are compressed.
func bodyOf(n int) string { return strings.Repeat(fmt.Sprintf("message %d, ", n), 400) }

// send produces the messages [first, first+3) to the topic t in one request. Each has its number as a header.
func (f *compressionFixture) send(first int) {
	f.T.Helper()
	var entries []string
	for n := first; n < first+3; n++ {
		entries = append(entries, fmt.Sprintf(`{"body":%q,"headers":{"n":"%d"}}`, bodyOf(n), n))
	}
	f.wantOneUnit("produce", func() { f.do("POST", "/v1/topics/t/messages", `{"messages":[`+strings.Join(entries, ",")+`]}`) })
}

// wantOneUnit checks that write stores its bodies in one payload record of one write unit.
func (f *compressionFixture) wantOneUnit(what string, write func()) {
	f.T.Helper()
	used := f.Count(write)
	if row := used.Row("put payload"); row.Ops != 1 || row.Bytes > 1024 || used.Total().Puts != 0 {
		f.T.Fatalf("%s: got %s, want one payload of at most 1 KB", what, used)
	}
}

func (f *compressionFixture) wantBodies(what string, got []returnedMessage, numbers ...int) {
	f.T.Helper()
	if !slices.EqualFunc(got, numbers, func(m returnedMessage, n int) bool { return m.Body == bodyOf(n) }) {
		f.T.Fatalf("%s: got %.12q, want the messages %v", what, fmt.Sprint(got), numbers)
	}
}

func (f *compressionFixture) merge() {
	f.T.Helper()
	m := f.Topic("t")
	f.PutRecord(&record.Work{Due: f.Millis(), Segment: m.Open[0].ID, Topic: m.ID()})
	f.Advance(queue.CompactAge + time.Hour)
	f.Must(f.Compact.Run(f.T.Context()))
}

func TestEveryReaderGetsTheBodies(t *testing.T) {
	f := newCompressionFixture(t)
	f.do("PUT", "/v1/topics/dead", "")
	f.do("PUT", "/v1/topics/t", `{"retention":{"age":86400}}`) // dead letters of expiring payloads are copied
	f.do("PUT", "/v1/topics/t/subscriptions/s", `{"max_deliveries":1,"dead_letter_topic":"dead"}`)
	f.send(0)

	peeked := f.messages("GET", "t/messages", "")
	f.wantBodies("peek", peeked, 0, 1, 2)
	f.wantBodies("search", f.messages("GET", "t/messages?header=n:1", ""), 1)
	f.wantBodies("records", f.messages("GET", fmt.Sprintf("t/segments/%s/records?offset=1", f.Topic("t").Open[0].ID), ""), 1, 2)
	if got := f.messages("GET", "t/messages?header=n:2&body_bytes=9", ""); len(got) != 1 || got[0].Body != "message 2" {
		t.Errorf("preview: got %v", got)
	}
	var one returnedMessage
	f.Must(json.Unmarshal(f.do("GET", "/v1/topics/t/messages/"+peeked[2].ID, ""), &one))
	f.wantBodies("get", []returnedMessage{one}, 2)

	f.wantBodies("claim", f.messages("POST", "t/subscriptions/s/claims", `{"max_messages":1}`), 0)
	claimed := f.messages("POST", "t/subscriptions/s/claims", `{"max_messages":1,"deliver":"reference"}`)
	f.wantBodies("claim by reference", claimed, 1)

	f.wantOneUnit("dead letter", func() {
		f.do("POST", "/v1/topics/t/subscriptions/s/release", fmt.Sprintf(`{"receipts":[%q]}`, claimed[0].Receipt))
	})
	f.wantBodies("dead letters", f.messages("GET", "dead/dead-letters", ""), 1)
	f.do("POST", "/v1/topics/dead/redrive", "{}")
	f.Must(f.Redrive.Run(t.Context()))
	f.wantBodies("after the redrive", f.messages("POST", "t/subscriptions/s/claims", "{}"), 2, 1)
}

// The Python and TypeScript SDKs only follow a reference in the format "payload": the byte range of a plain body.
func TestReferencesPointToPlainBodiesAfterMerging(t *testing.T) {
	const requests = 40
	f := newCompressionFixture(t)
	for _, path := range []string{"t", "t/subscriptions/s", "t/subscriptions/go"} {
		f.do("PUT", "/v1/topics/"+path, "")
	}
	for i := range requests {
		f.send(3 * i)
		f.Advance(time.Second)
	}
	f.merge()

	references := 0
	claimed := f.messages("POST", "t/subscriptions/s/claims", `{"max_messages":1000,"deliver":"reference"}`)
	for n, m := range claimed {
		if r := m.Reference; r != nil {
			if r.Format != wire.FormatPayload {
				t.Fatalf("message %d has a reference in the format %q", n, r.Format)
			}
			m.Body = string(f.do("GET", r.URL, "", "Range", fmt.Sprintf("bytes=%d-%d", r.Offset, r.Offset+r.Length-1)))
			references++
		}
		f.wantBodies("JSON claim", []returnedMessage{m}, n)
	}
	if len(claimed) != 3*requests || references == 0 || references == len(claimed) {
		t.Errorf("got %d messages, %d by reference; want %d, some merged and some not", len(claimed), references, 3*requests)
	}

	c, err := client.New(f.url, client.Options{})
	f.Must(err)
	defer c.Close()
	received, err := c.Claim(t.Context(), "t", "go", client.ClaimOptions{MaxMessages: 1000, ByReference: true})
	f.Must(err)
	if len(received) != 3*requests {
		t.Fatalf("the Go SDK got %d messages, want %d", len(received), 3*requests)
	}
	for n, m := range received {
		body, err := m.Bytes(t.Context())
		f.Must(err)
		f.wantBodies("Go SDK", []returnedMessage{{Body: string(body)}}, n)
	}
}

func TestSQSMessagesAreCompressed(t *testing.T) {
	for name, extra := range map[string][2]string{
		"jobs":      {},
		"jobs.fifo": {`,"Attributes":{"FifoQueue":"true"}`, `,"MessageGroupId":"g","MessageDeduplicationId":"d"`},
	} {
		f := newCompressionFixture(t)
		call := func(action, body string) []byte {
			return f.do("POST", "/000000000000/"+name, body, "X-Amz-Target", "AmazonSQS."+action, "Content-Type", "application/x-amz-json-1.0")
		}
		call("CreateQueue", fmt.Sprintf(`{"QueueName":%q%s}`, name, extra[0]))
		f.wantOneUnit(name, func() { call("SendMessage", fmt.Sprintf(`{"MessageBody":%q%s}`, bodyOf(7), extra[1])) })
		var received struct{ Messages []returnedMessage }
		f.Must(json.Unmarshal(call("ReceiveMessage", "{}"), &received))
		f.wantBodies(name, received.Messages, 7)
	}
}

func TestScheduledMessagesAreCompressed(t *testing.T) {
	f := newCompressionFixture(t)
	f.do("PUT", "/v1/topics/t", "")
	f.do("PUT", "/v1/topics/t/schedules/hourly", fmt.Sprintf(`{"interval":3600,"message":{"body":%q}}`, bodyOf(7)))
	f.Advance(time.Hour)
	f.wantOneUnit("schedule", func() { f.Must(f.Schedules.Run(t.Context())) })
	f.wantBodies("schedule", f.messages("GET", "t/messages", ""), 7)
}
