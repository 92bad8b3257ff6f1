package client_test

import (
	"errors"
	"fmt"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/pkg/spillwaytest"
	"github.com/spillway-mq/spillway/tests/support/sizelimit"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

// sized returns n numbered messages of three keys, with bodies of the given size.
func sized(n, size int) []client.Message {
	messages := make([]client.Message, n)
	for i := range messages {
		messages[i] = client.Message{Key: []byte{byte('a' + i%3)}, Body: fmt.Appendf(nil, "%04d%*s", i, size-4, "")}
	}
	return messages
}

func connectTo(t *testing.T, endpoint string, transport http.RoundTripper) *client.Client {
	t.Helper()
	o := client.Options{Retry: client.RetryPolicy{MinDelay: time.Millisecond}}
	if transport != nil {
		o.HTTPClient = &http.Client{Transport: transport}
	}
	c, err := client.New(endpoint, o)
	noError(t, err)
	t.Cleanup(c.Close)
	return c
}

// sendAll sends messages to the topic t with a new Producer, and returns their results.
func sendAll(t *testing.T, c *client.Client, o client.ProducerOptions, messages []client.Message) []client.Result {
	t.Helper()
	o.Linger = time.Hour
	p, err := client.NewProducer(c, "t", o)
	noError(t, err)
	results := make([]client.Result, len(messages))
	for i, m := range messages {
		noError(t, p.SendFunc(t.Context(), m, func(r client.Result) { results[i] = r }))
	}
	_ = p.Close(t.Context()) // the errors are in the results
	return results
}

// expectStored checks that the topic t has exactly the messages whose results have no error, under their IDs and in
// the order of each key. It returns the positions of the other messages.
func expectStored(t *testing.T, c *client.Client, messages []client.Message, results []client.Result) (failed []int) {
	t.Helper()
	got, want := map[string][]string{}, map[string][]string{}
	for i, m := range messages {
		if results[i].Err != nil {
			failed = append(failed, i)
			continue
		}
		want[string(m.Key)] = append(want[string(m.Key)], fmt.Sprintf("%s %.4s", results[i].ID, m.Body))
	}
	for m, err := range c.PeekAll(t.Context(), "t", client.PeekOptions{}) {
		noError(t, err)
		body, err := m.Bytes(t.Context())
		noError(t, err)
		got[string(m.Key)] = append(got[string(m.Key)], fmt.Sprintf("%s %.4s", m.ID, body))
	}
	if fmt.Sprint(got) != fmt.Sprint(want) {
		t.Errorf("stored %v, want %v", got, want)
	}
	return failed
}

// interceptTransport returns a transport that sends the requests for which respond returns neither a response nor an error.
func interceptTransport(t *testing.T, respond transportFunc) http.RoundTripper {
	base := new(http.Transport)
	t.Cleanup(base.CloseIdleConnections)
	return transportFunc(func(r *http.Request) (*http.Response, error) {
		if resp, err := respond(r); resp != nil || err != nil {
			return resp, err
		}
		return base.RoundTrip(r)
	})
}

func TestProducerSplitsForAProxy(t *testing.T) {
	t.Parallel()
	// Of the batches of 16 KB, only the first is refused: whole, and then its first half.
	for name, o := range map[string]client.ProducerOptions{
		"one lane":     {Lanes: 1},
		"ordered":      {Ordered: true},
		"with an ID":   {Ordered: true, ID: "import"},
		"by reference": {Lanes: 1, ByReference: true},
		"large bodies": {Ordered: true, ReferenceAbove: 1, MaxBatchBytes: 16 * 1017},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			server := spillwaytest.Start(t, "t")
			proxy := sizelimit.Start(t, server.URL, 5000, sizelimit.AfterBody)
			o.MaxBatchMessages = 16
			messages := sized(48, 1000)
			results := sendAll(t, connectTo(t, proxy.URL, nil), o, messages)
			if failed := expectStored(t, server.Client, messages, results); failed != nil || proxy.Refused() != 2 {
				t.Errorf("messages %v failed, and %d requests were refused; want none and 2", failed, proxy.Refused())
			}
		})
	}
}

func TestProducerSplitsReferences(t *testing.T) {
	t.Parallel()
	server := spillwaytest.Start(t, "t")
	proxy := sizelimit.Start(t, server.URL, 5000, sizelimit.AfterBody)
	messages := sized(4, 10)
	for i := range messages {
		messages[i].Headers = map[string]string{"padding": strings.Repeat("x", 2000)}
		messages[i].DeliverAt = time.Unix(1, 0) // keeps the body out of a batch
	}
	// Only an ordered producer waits for all four uploads, and so is sure to submit them together.
	results := sendAll(t, connectTo(t, proxy.URL, nil), client.ProducerOptions{Ordered: true, ReferenceAbove: 1}, messages)
	if failed := expectStored(t, server.Client, messages, results); failed != nil || proxy.Refused() != 1 {
		t.Errorf("messages %v failed, and %d requests were refused; want none and 1", failed, proxy.Refused())
	}
}

func TestMessageAboveTheLimitOfAProxy(t *testing.T) {
	t.Parallel()
	for name, wantFailed := range map[string][]int{"uploads pass the proxy": {2}, "uploads bypass the proxy": nil} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			server := spillwaytest.Start(t, "t")
			c := connectTo(t, server.URL, interceptTransport(t, func(r *http.Request) (*http.Response, error) {
				if r.ContentLength > 5000 && (r.Method == http.MethodPost || wantFailed != nil) {
					return htmlPage(http.StatusRequestEntityTooLarge, ""), nil
				}
				return nil, nil
			}))
			messages := sized(6, 100)
			messages[2] = sized(3, 6000)[2]
			results := sendAll(t, c, client.ProducerOptions{Ordered: true}, messages)
			if failed := expectStored(t, server.Client, messages, results); !slices.Equal(failed, wantFailed) {
				t.Errorf("messages %v failed, want %v", failed, wantFailed)
			}
			if err := results[2].Err; err != nil && (!errors.Is(err, client.ErrTooLarge) || !strings.Contains(err.Error(), "a proxy or gateway refused")) {
				t.Errorf("got %v, want too_large with the cause", err)
			}
		})
	}
}

func TestRepeatedBatchIsRecognizedInParts(t *testing.T) {
	t.Parallel()
	messages := sized(16, 1000)
	produce := func(guard client.Guard) func(*testing.T, *client.Client) []client.Result {
		return func(t *testing.T, c *client.Client) []client.Result {
			results, err := c.Produce(t.Context(), "t", messages, guard)
			if err != nil {
				return slices.Repeat([]client.Result{{Err: err}}, len(messages))
			}
			return results
		}
	}
	for name, send := range map[string]func(*testing.T, *client.Client) []client.Result{
		"Producer with an ID": func(t *testing.T, c *client.Client) []client.Result {
			return sendAll(t, c, client.ProducerOptions{Ordered: true, ID: "import"}, messages)
		},
		"Produce with a sequence": produce(client.Guard{ProducerID: strings.Repeat("p", queue.MaxProducerIDBytes), Sequence: 7}),
		"Produce with a key":      produce(client.Guard{IdempotencyKey: "once"}),
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			server := spillwaytest.Start(t, "t")
			sendWithLimit := func(limit int64) []client.Result {
				return send(t, connectTo(t, sizelimit.Start(t, server.URL, limit, sizelimit.AfterBody).URL, nil))
			}
			var results []client.Result
			for range 2 {
				results = sendWithLimit(5000)
				if failed := expectStored(t, server.Client, messages, results); failed != nil {
					t.Fatalf("messages %v failed: %v", failed, results[failed[0]].Err)
				}
			}
			for _, otherLimit := range []int64{3000, 1 << 20} {
				for i, r := range sendWithLimit(otherLimit) {
					if r.Err == nil {
						t.Errorf("limit %d: message %d succeeded, although its part differs from the stored one", otherLimit, i)
					}
				}
			}
			expectStored(t, server.Client, messages, results)
		})
	}
}

func TestLaterPartsDoNotOvertakeAFailedOne(t *testing.T) {
	t.Parallel()
	server := spillwaytest.Start(t, "t")
	var parts atomic.Int64
	c := connectTo(t, server.URL, interceptTransport(t, func(r *http.Request) (*http.Response, error) {
		if r.ContentLength > 5000 {
			return htmlPage(http.StatusRequestEntityTooLarge, ""), nil
		}
		if n := parts.Add(1); n == 2 {
			return htmlPage(http.StatusForbidden, ""), nil
		}
		return nil, nil
	}))
	messages := sized(16, 1000)
	results := sendAll(t, c, client.ProducerOptions{Ordered: true}, messages)
	if failed := expectStored(t, server.Client, messages, results); len(failed) != 12 || failed[0] != 4 {
		t.Errorf("messages %v failed, want all after the first 4", failed)
	}
}

func TestRefusalBeforeTheBodyIsWritten(t *testing.T) {
	t.Parallel()
	server := spillwaytest.Start(t, "t")
	// This proxy's response is lost in the reset, unless the client waits for it before it writes.
	transport := interceptTransport(t, func(r *http.Request) (*http.Response, error) {
		switch {
		case r.ContentLength < 50_000:
			return nil, nil
		case r.Header.Get("Expect") == "":
			return nil, &net.OpError{Op: "write", Err: syscall.EPIPE}
		}
		return htmlPage(http.StatusRequestEntityTooLarge, ""), nil
	})
	messages := sized(16, 10_000)
	o := client.ProducerOptions{Ordered: true, DeliveryTimeout: wait.Limit}
	results := sendAll(t, connectTo(t, server.URL+","+server.URL+"/", transport), o, messages)
	if failed := expectStored(t, server.Client, messages, results); failed != nil {
		t.Errorf("messages %v failed: %v", failed, results[failed[0]].Err)
	}
}

func TestBatchIsNotSplitAfterAnotherAddressMayHaveStoredIt(t *testing.T) {
	t.Parallel()
	server := spillwaytest.Start(t, "t")
	var attempts atomic.Int64
	transport := interceptTransport(t, func(r *http.Request) (*http.Response, error) {
		if r.Method != http.MethodPost {
			return nil, nil
		}
		if n := attempts.Add(1); n == 1 {
			return htmlPage(http.StatusGatewayTimeout, ""), nil
		}
		return htmlPage(http.StatusRequestEntityTooLarge, ""), nil
	})
	results := sendAll(t, connectTo(t, server.URL+","+server.URL+"/", transport), client.ProducerOptions{Ordered: true}, sized(4, 10))
	if err := results[0].Err; !queue.Is(err, queue.KindOutcomeUnknown) || attempts.Load() != 2 {
		t.Errorf("got %v after %d attempts, want an unknown outcome after 2", err, attempts.Load())
	}
}
