package server_test

import (
	"context"
	"io"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spillway-mq/spillway/internal/server"
	"github.com/spillway-mq/spillway/internal/store/diskspace"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

// shortServer is a server whose disk is nearly full.
type shortServer struct {
	*teststore.Stores
	url    string
	client *http.Client
}

func startShort(t *testing.T, o server.Options) *shortServer {
	memory, stores := newNetwork(t), teststore.New(t, teststore.Options{RealTime: true})
	o.Listener, o.Meta, o.Blob = memory.listen(), stores.Meta, stores.Blob
	o.Disk = diskspace.New(t.TempDir(), diskspace.Options{Measure: func(string) (int64, int64, error) { return 100e6, 30e6, nil }})
	return &shortServer{stores, start(t, o).URL(), memory.client}
}

// do makes a request that must succeed, and returns its warning. request is a method and a path, and header a name and a value.
func (s *shortServer) do(header, request, body string) string {
	s.T.Helper()
	method, path, _ := strings.Cut(request, " ")
	req, err := http.NewRequestWithContext(s.T.Context(), method, s.url+path, strings.NewReader(body))
	s.Must(err)
	req.Header.Set("Content-Type", "application/json")
	if path == "/" {
		req.Header.Set("Content-Type", "application/x-amz-json-1.0")
	}
	if name, value, ok := strings.Cut(header, ": "); ok {
		req.Header.Set(name, value)
	}
	resp, err := s.client.Do(req)
	s.Must(err)
	defer func() { _ = resp.Body.Close() }()
	if text, err := io.ReadAll(resp.Body); err != nil || resp.StatusCode >= http.StatusMultipleChoices {
		s.T.Errorf("%s: %s %s, %v", request, resp.Status, text, err)
	}
	return resp.Header.Get(wire.HeaderWarning)
}

func (s *shortServer) wantWarning(got, end string) {
	s.T.Helper()
	if !strings.HasSuffix(got, end) || end == "" && got != "" {
		s.T.Errorf("got the warning %q, want one that ends with %q", got, end)
	}
}

func TestPurgeOnAShortDiskNamesWhatKeepsBodies(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		const operator, shop = "Authorization: Bearer operator", "Authorization: Bearer shop"
		o := server.Options{Maintenance: &server.Maintenance{Backup: func(context.Context, io.Writer) error {
			time.Sleep(time.Second)
			return nil
		}}}
		o.Token = "operator"
		o.Tokens = []rest.Token{{Name: "shop", Secret: "shop", Rights: []rest.Right{rest.RightAdmin}, Prefixes: []string{"shop."}}}
		s := startShort(t, o)
		s.do(operator, "PUT /v1/topics/shop.a", `{}`)
		s.do(operator, "PUT /v1/topics/logs", `{}`)
		s.do(operator, "PUT /v1/topics/logs/subscriptions/s", `{}`)
		s.do(operator, "POST /v1/topics/logs/messages", `{"messages":[{"body":"`+strings.Repeat("x", 9000)+`"}]}`)
		s.do(operator, "POST /v1/topics/logs/subscriptions/s/claims", `{"deliver":"reference"}`)
		until := time.Now().Add(16 * time.Minute).UTC().Format(time.RFC3339)
		s.wantWarning(s.do(operator, "POST /v1/topics/logs/subscriptions/s/purge", `{}`), "purge the topic to free them now")
		s.wantWarning(s.do(operator, "DELETE /v1/topics/logs", ""), "stay: for presigned URLs, until "+until)
		s.wantWarning(s.do(shop, "POST /v1/topics/shop.a/purge", `{}`), "")

		go s.do(operator, "POST /backup", "")
		synctest.Wait()
		s.wantWarning(s.do(shop, "POST /v1/topics/shop.a/truncate", `{"before":"latest"}`), "stay: for a running backup, until it ends")
		time.Sleep(2 * time.Second)

		s.do(operator, "POST /v1/topics/shop.a/fork", `{"to":"audit"}`)
		s.wantWarning(s.do(operator, "POST /v1/topics/shop.a/purge", `{}`), "for forks (audit), until those are purged or deleted")
		if got := s.do(shop, "POST /v1/topics/shop.a/purge", `{}`); !strings.Contains(got, "for forks") || strings.Contains(got, "audit") {
			t.Errorf("a token with prefixes got the warning %q", got)
		}
		s.wantWarning(s.do(operator, "DELETE /v1/topics/audit", ""), "was forked from, until it drops them too")
	})
}

func TestDeletedParentKeepsNoBodies(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		s := startShort(t, server.Options{})
		s.do("", "PUT /v1/topics/t", `{}`)
		s.do("", "POST /v1/topics/t/messages", `{"messages":[{"body":"x"}]}`)
		s.do("", "POST /v1/topics/t/fork", `{"to":"f"}`)
		s.do("", "POST /v1/topics/t/fork", `{"to":"sibling"}`)
		s.do("", "DELETE /v1/topics/t", "")
		s.wantWarning(s.do("", "DELETE /v1/topics/sibling", ""), "stay: for forks (f), until those are purged or deleted")
		s.wantWarning(s.do("", "DELETE /v1/topics/f", ""), "")
	})
}

func TestPurgeOnAShortDiskNamesTheOtherSideOfDeadLetters(t *testing.T) {
	const operator, limited = "Authorization: Bearer operator", "Authorization: Bearer limited"
	for _, c := range []struct{ caller, first, second, want string }{
		{operator, "dead", "orders", "stay: for the originals of dead letters (in orders)"},
		{operator, "orders", "dead", "stay: for dead letters (in dead)"},
		{limited, "dead", "orders", "stay: for the originals of dead letters"},
	} {
		faketime.Test(t, func(t *testing.T) {
			var o server.Options
			o.Token = "operator"
			o.Tokens = []rest.Token{{Name: "limited", Secret: "limited", Rights: []rest.Right{rest.RightAdmin}, Prefixes: []string{"dead"}}}
			s := startShort(t, o)
			s.do(operator, "PUT /v1/topics/dead", `{}`)
			s.do(operator, "PUT /v1/topics/orders", `{}`)
			s.do(operator, "PUT /v1/topics/orders/subscriptions/s", `{"max_deliveries":1,"dead_letter_topic":"dead"}`)
			s.do(operator, "POST /v1/topics/orders/messages", `{"messages":[{"body":"x"}]}`)
			for range 2 {
				s.do(operator, "POST /v1/topics/orders/subscriptions/s/claims", `{}`)
				time.Sleep(time.Minute)
			}
			got := s.do(c.caller, "POST /v1/topics/"+c.first+"/purge", `{}`)
			if !strings.Contains(got, c.want) || c.caller == limited && strings.Contains(got, c.second) {
				t.Errorf("%+v: got the warning %q", c, got)
			}
			s.wantWarning(s.do(operator, "POST /v1/topics/"+c.second+"/purge", `{}`), "")
		})
	}
}

func TestSQSFreesAShortDiskWithinAMinute(t *testing.T) {
	for _, action := range []string{"PurgeQueue", "DeleteQueue"} {
		faketime.Test(t, func(t *testing.T) {
			const target = "X-Amz-Target: AmazonSQS."
			s := startShort(t, server.Options{})
			queueURL := `"QueueUrl":"` + s.url + `/000000000000/q"`
			send := `{` + queueURL + `,"MessageBody":"` + strings.Repeat("x", 9000) + `"}`
			s.do(target+"CreateQueue", "POST /", `{"QueueName":"q"}`)
			s.do(target+"SendMessage", "POST /", send)
			s.do("", "POST /v1/topics/q/fork", `{"to":"audit"}`)
			s.do(target+"SendMessage", "POST /", send)
			s.wantWarning(s.do(target+action, "POST /", `{`+queueURL+`}`), "for forks (audit), until those are purged or deleted")
			time.Sleep(time.Minute)
			if keys := s.ObjectKeys(); len(keys) != 1 {
				t.Errorf("%s has left the objects %q, want only the fork's", action, keys)
			}
		})
	}
}
