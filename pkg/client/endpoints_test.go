package client

import (
	"cmp"
	"context"
	"errors"
	"io"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

// These tests use scripted hosts and simulated time. internal/server has the tests against real servers.

// scriptedHosts responds as each host's state says: "hang", "slow", "anonymous" for a proxy that drops the deployment, or a status.
// Any other host is healthy.
type scriptedHosts struct {
	mu       sync.Mutex // guards the fields below
	states   map[string]string
	requests []string // "host deployment" of each request but the probes
	probes   int
	warnings int
}

func (s *scriptedHosts) RoundTrip(req *http.Request) (*http.Response, error) {
	s.mu.Lock()
	state := s.states[req.URL.Host]
	if req.URL.Path == "/healthz" {
		s.probes++
	} else {
		s.requests = append(s.requests, strings.TrimSpace(req.URL.Host+" "+req.Header.Get(wire.HeaderDeployment)))
	}
	s.mu.Unlock()
	resp := &http.Response{StatusCode: http.StatusOK, Header: http.Header{}, Body: io.NopCloser(strings.NewReader("{}"))}
	switch state {
	case "hang":
		<-req.Context().Done()
		return nil, context.Cause(req.Context())
	case "slow":
		if !sleepUntilDone(req.Context(), 5*probeTimeout) {
			return nil, req.Context().Err()
		}
		fallthrough
	case "":
		resp.Header.Set(wire.HeaderDeployment, "shop")
	case "anonymous":
	default:
		resp.StatusCode, _ = strconv.Atoi(state)
		resp.Header.Set("Content-Range", "bytes 0-1/2")
	}
	return resp, nil
}

func (s *scriptedHosts) connect(t *testing.T, endpoints string) *Client {
	t.Helper()
	c, err := New(endpoints, Options{
		HTTPClient: &http.Client{Transport: s}, Retry: RetryPolicy{Attempts: 3}, OnWarning: func(string) { s.warnings++ },
	})
	if err != nil {
		t.Fatal(err)
	}
	return c
}

func TestEndpointSelection(t *testing.T) {
	t.Parallel()
	type states = map[string]string
	for name, row := range map[string]struct {
		atFirst, later states
		deadline       time.Duration
		// requests are those of two calls, of which failed fail.
		requests         string
		failed, warnings int
	}{
		"healthy":             {requests: "a shop,a shop"},
		"away at first":       {atFirst: states{"a": "503"}, requests: "b shop,b shop"},
		"hangs at first":      {atFirst: states{"a": "hang"}, requests: "b shop,b shop"},
		"only a slow one":     {atFirst: states{"a": "hang", "b": "slow", "c": "502"}, requests: "b shop,b shop"},
		"gateway errors":      {later: states{"a": "502", "b": "504"}, requests: "a shop,b shop,c shop,c shop"},
		"hangs":               {later: states{"a": "hang"}, requests: "a shop,b shop,b shop"},
		"outlasts the caller": {later: states{"a": "hang"}, deadline: time.Second, requests: "a shop,b shop", failed: 1},
		"refuses the request": {later: states{"a": "404"}, requests: "a shop,a shop", failed: 2},
		"back to the first":   {atFirst: states{"a": "503", "b": "503"}, later: states{"c": "503"}, requests: "c shop,a shop,a shop"},
		"no deployment":       {atFirst: states{"a": "anonymous"}, later: states{"a": "anonymous"}, requests: "a shop,a shop", warnings: 1},
		"reported later":      {atFirst: states{"a": "anonymous", "b": "anonymous", "c": "anonymous"}, requests: "a,a shop", warnings: 1},
	} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				hosts := &scriptedHosts{states: row.atFirst}
				c, failed := hosts.connect(t, "http://a,http://b,http://c"), 0
				if _, err := c.Endpoint(t.Context()); err != nil {
					t.Fatal(err)
				}
				hosts.states = row.later
				for range 2 {
					ctx, cancel := context.WithTimeout(t.Context(), cmp.Or(row.deadline, time.Hour))
					if _, err := c.GetTopic(ctx, "t"); err != nil {
						failed++
					}
					cancel()
				}
				got := strings.Join(hosts.requests, ",")
				if got != row.requests || failed != row.failed || hosts.warnings != row.warnings || hosts.probes != 3 {
					t.Errorf("got the requests %q, %d failures, %d warnings and %d probes", got, failed, hosts.warnings, hosts.probes)
				}
			})
		})
	}
}

func TestOneEndpointIsNotChecked(t *testing.T) {
	t.Parallel()
	hosts := new(scriptedHosts)
	c := hosts.connect(t, "http://a")
	for _, state := range []string{"", "anonymous"} {
		hosts.states = map[string]string{"a": state}
		if _, err := c.GetTopic(t.Context(), "t"); err != nil {
			t.Fatal(err)
		}
	}
	if !slices.Equal(hosts.requests, []string{"a", "a"}) || hosts.probes+hosts.warnings > 0 {
		t.Errorf("got the requests %q, %d probes and %d warnings", hosts.requests, hosts.probes, hosts.warnings)
	}
}

func TestNothingIsSentUntilAnEndpointResponds(t *testing.T) {
	t.Parallel()
	faketime.Test(t, func(t *testing.T) {
		hosts := &scriptedHosts{states: map[string]string{"a": "hang", "b": "503"}}
		c := hosts.connect(t, "http://a,http://b")
		if _, err := c.GetTopic(t.Context(), "t"); !errors.Is(err, ErrUnavailable) || len(hosts.requests) > 0 {
			t.Errorf("got %v after the requests %q, want unavailable and none", err, hosts.requests)
		}
		delete(hosts.states, "b")
		ctx, cancel := context.WithTimeout(t.Context(), probeTimeout/2) // the check must leave time for the request
		defer cancel()
		if _, err := c.GetTopic(ctx, "t"); err != nil || !slices.Equal(hosts.requests, []string{"b shop"}) {
			t.Errorf("got %v after the requests %q, want one to b", err, hosts.requests)
		}
	})
}

func TestDownloadLeavesAnEndpointThatHangs(t *testing.T) {
	t.Parallel()
	faketime.Test(t, func(t *testing.T) {
		hosts := new(scriptedHosts)
		c := hosts.connect(t, "http://a,http://b")
		if _, err := c.Endpoint(t.Context()); err != nil {
			t.Fatal(err)
		}
		hosts.states = map[string]string{"a": "hang", "b": "206", "bucket": "206"}
		for _, host := range []string{"a", "bucket"} {
			body, err := referenceTo(t, c, wire.Reference{URL: "http://" + host + objectsPath + "key", Length: 2}).Open(t.Context())
			if err != nil {
				t.Fatal(err)
			}
			_ = body.Close()
		}
		if want := []string{"a shop", "b shop", "bucket"}; !slices.Equal(hosts.requests, want) {
			t.Errorf("got the requests %q, want %q", hosts.requests, want)
		}
	})
}

func TestCommaInAPathDoesNotSplitTheEndpoint(t *testing.T) {
	for list, want := range map[string]int{"http://a/x,y": 1, "http://a/x,y, https://b/": 2, "http://a/,b": 2} {
		if got := splitEndpoints(list); len(got) != want {
			t.Errorf("splitEndpoints(%q) = %q, want %d URLs", list, got, want)
		}
	}
}
