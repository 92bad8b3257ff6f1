package server_test

import (
	"context"
	"net/http"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/server"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/internal/transport/sqsauth"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func request(t *testing.T, s *server.Server, method, path, token string) *http.Response {
	t.Helper()
	req, err := http.NewRequest(method, s.URL()+path, http.NoBody)
	if err != nil {
		t.Fatal(err)
	}
	if token != "" {
		req.Header.Set("Authorization", "Bearer "+token)
	}
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	_ = resp.Body.Close()
	return resp
}

func TestReloadNeverOpensTheServer(t *testing.T) {
	keys := sqsauth.Keys{"ID": {Name: "app", Secret: "secret", Rights: []rest.Right{rest.RightAdmin}}}
	for name, c := range map[string]struct {
		from, to server.Access
		rejected bool
		// httpOpen and sqsOpen report which API serves a request without credentials afterwards.
		httpOpen, sqsOpen bool
	}{
		"open stays open":          {httpOpen: true, sqsOpen: true},
		"first token":              {to: server.Access{Token: "a"}},
		"first key":                {to: server.Access{Keys: keys}},
		"token becomes key":        {from: server.Access{Token: "a"}, to: server.Access{Keys: keys}},
		"key becomes token":        {from: server.Access{Keys: keys}, to: server.Access{Token: "a"}},
		"last token":               {from: server.Access{Token: "a"}, rejected: true},
		"last key":                 {from: server.Access{Keys: keys}, rejected: true},
		"insecure is not reloaded": {from: server.Access{Token: "a"}, to: server.Access{Keys: keys, Insecure: true}},
		"insecure, last token":     {from: server.Access{Token: "a", Keys: keys, Insecure: true}, to: server.Access{Keys: keys}, rejected: true},
		"insecure, last key":       {from: server.Access{Keys: keys, Insecure: true}, rejected: true, httpOpen: true},
		"insecure, same keys":      {from: server.Access{Keys: keys, Insecure: true}, to: server.Access{Keys: keys}, httpOpen: true},
		"malformed origin":         {to: server.Access{Token: "a", Origins: []string{"x"}}, rejected: true, httpOpen: true, sqsOpen: true},
	} {
		t.Run(name, func(t *testing.T) {
			s := startWith(t, server.Config{Access: c.from})
			if err := s.Reload(c.to, nil, nil); c.rejected != (err != nil) || err != nil && !queue.Is(err, queue.KindInvalid) {
				t.Errorf("Reload: %v, want rejected: %t", err, c.rejected)
			}
			own, sqs := request(t, s, "GET", "/v1/topics", "").StatusCode, request(t, s, "GET", "/?Action=ListQueues", "").StatusCode
			if c.httpOpen != (own == http.StatusOK) || c.sqsOpen != (sqs == http.StatusOK) {
				t.Errorf("without credentials: got %d from the HTTP API and %d from SQS, want open: %t and %t", own, sqs, c.httpOpen, c.sqsOpen)
			}
		})
	}
}

func TestOnlyChangesAreReviewed(t *testing.T) {
	reviews := 0
	review := func(_ context.Context, _ meta.Store, c rest.Change) string {
		reviews++
		return "about " + c.Names[0] + " and hr.pay:\r\nü" + strings.Repeat("x", 10_000)
	}
	s := startWith(t, server.Config{Review: review, Access: server.Access{Token: "root", Tokens: []rest.Token{
		{Name: "shop", Secret: "shop", Rights: []rest.Right{rest.RightAdmin}, Prefixes: []string{"shop."}},
		{Name: "worker", Secret: "worker", Rights: []rest.Right{rest.RightConsume}},
	}}})
	const topic = "/v1/topics/shop.a"
	got := request(t, s, "PUT", topic, "root").Header.Get(wire.HeaderWarning)
	if !strings.HasPrefix(got, `about shop.a and hr.pay:\r\n\u00fcxx`) || len(got) > 2100 {
		t.Errorf("an admin got %d bytes, %.60s, want the escaped and truncated warning", len(got), got)
	}
	for _, token := range []string{"shop", "worker"} {
		if got := request(t, s, "PUT", topic+"/subscriptions/"+token, token).Header.Get(wire.HeaderWarning); got == "" || strings.Contains(got, "hr.pay") {
			t.Errorf("the token %s got %.60q, want a warning without details", token, got)
		}
	}
	before := reviews
	request(t, s, "PUT", topic, "root")
	request(t, s, "PUT", topic+"/subscriptions/shop", "root")
	request(t, s, "GET", topic, "root")
	request(t, s, "POST", topic+"/subscriptions/shop/claims", "root")
	request(t, s, "DELETE", topic+"/subscriptions/absent", "root")
	request(t, s, "DELETE", topic, "worker")
	if reviews != before {
		t.Errorf("%d requests that changed no setting were reviewed", reviews-before)
	}
}
