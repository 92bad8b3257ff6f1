package server_test

import (
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/server"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

func TestProfilesAreOnlyForTheOperator(t *testing.T) {
	profiles := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusOK) })
	off := startWith(t, server.Config{})
	open := startWith(t, server.Config{Pprof: profiles, Access: server.Access{Origins: []string{"*"}, Insecure: true}})
	locked := startWith(t, server.Config{Pprof: profiles, Access: server.Access{Token: "operator", Tokens: []rest.Token{
		{Name: "tenant", Secret: "tenant", Rights: []rest.Right{rest.RightAdmin}, Prefixes: []string{"shop."}},
		{Name: "reader", Secret: "reader", Rights: []rest.Right{rest.RightRead, rest.RightMonitor, rest.RightMetrics}},
	}}})
	for _, c := range []struct {
		name    string
		server  *server.Server
		headers headers
		want    string
	}{
		{"off by default", off, nil, "404"},
		{"a local program", open, nil, "200"},
		{"the address bar", open, browser, "200"},
		{"a page on another port", open, headers{"Sec-Fetch-Site": "same-site"}, "403"},
		{"an origin that may call the API", open, headers{"Origin": "https://site.example"}, "403"},
		{"an old browser", open, headers{"User-Agent": "Mozilla/5.0"}, "403"},
		{"another host name", open, headers{"Host": "site.example", "Sec-Fetch-Site": "same-origin"}, "403"},
		{"a proxy", open, headers{"X-Forwarded-For": "192.0.2.1"}, "403"},
		{"no token", locked, nil, "401"},
		{"an admin with prefixes", locked, headers{"Authorization": "Bearer tenant"}, "403"},
		{"not an admin", locked, headers{"Authorization": "Bearer reader"}, "403"},
		{"the operator behind a proxy", locked, headers{"Authorization": "Bearer operator", "X-Forwarded-For": "192.0.2.1"}, "200"},
	} {
		if got := describeResponse(t, c.server, "GET /debug/pprof/heap", c.headers); !strings.HasPrefix(got, c.want) {
			t.Errorf("%s: got %q, want %s", c.name, got, c.want)
		}
	}
}

func TestProfileOutlastsTimeoutsButNotAShutdown(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		// Like a CPU profile, the handler sends nothing until its time is over or its context ends.
		record := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			select {
			case <-time.After(3 * time.Minute):
				_, _ = io.WriteString(w, "complete")
			case <-r.Context().Done():
				_, _ = io.WriteString(w, "partial")
			}
		})
		n := newNetwork(t)
		s := start(t, server.Options{Listener: n.listen(), Config: server.Config{Pprof: record}})
		if got := call(n.client, "GET", s.URL()+"/debug/pprof/profile", nil); got.body != "complete" {
			t.Errorf("got %+v, want the complete profile", got)
		}
		time.AfterFunc(time.Second, func() { _ = s.Close(t.Context()) })
		if got := call(n.client, "GET", s.URL()+"/debug/pprof/profile", nil); got.body != "partial" {
			t.Errorf("during a shutdown: got %+v, want a partial profile", got)
		}
		time.Sleep(time.Minute) // lets Close finish
	})
}
