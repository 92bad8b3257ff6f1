package client

import (
	"net/http"
	"slices"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

// ownedByB makes each host a server with its name as ID, and "b" the owner of all topics.
type ownedByB struct{ hosts *scriptedHosts }

func (o ownedByB) RoundTrip(req *http.Request) (*http.Response, error) {
	resp, err := o.hosts.RoundTrip(req)
	if err == nil {
		resp.Header.Set(wire.HeaderServer, req.URL.Host)
		resp.Header.Set(wire.HeaderOwner, "b")
	}
	return resp, err
}

func TestFrozenOwnerIsAvoidedUntilItResponds(t *testing.T) {
	t.Parallel()
	faketime.Test(t, func(t *testing.T) {
		hosts := &scriptedHosts{states: map[string]string{}}
		c, err := New("http://a,http://b", Options{HTTPClient: &http.Client{Transport: ownedByB{hosts}}})
		if err != nil {
			t.Fatal(err)
		}
		if _, err := c.GetTopic(t.Context(), "t"); err != nil {
			t.Fatal(err)
		}
		for i, step := range []struct {
			after    time.Duration
			owner    string
			requests []string
			probes   int
		}{
			{0, "", []string{"b shop"}, 0},
			{0, "hang", []string{"b shop", "a shop"}, 0},
			{0, "hang", []string{"a shop"}, 0},
			{identifyInterval, "hang", []string{"a shop"}, 2},
			{identifyInterval / 2, "hang", []string{"a shop"}, 0},
			{identifyInterval, "", []string{"a shop"}, 2},
			{0, "", []string{"b shop"}, 0},
		} {
			time.Sleep(step.after)
			hosts.states["b"] = step.owner
			hosts.requests = nil
			hosts.probes = 0
			_, err := c.GetTopic(t.Context(), "t")
			synctest.Wait()
			if err != nil || !slices.Equal(hosts.requests, step.requests) || hosts.probes != step.probes {
				t.Errorf("step %d: got %v after %q and %d probes, want %+v", i, err, hosts.requests, hosts.probes, step)
			}
		}
	})
}

func TestRememberedOwnersAreBounded(t *testing.T) {
	t.Parallel()
	var a affinity
	e := new(endpoint)
	for i := range 3 * maxOwnedTopics {
		a.learn(e, strconv.Itoa(i), http.Header{wire.HeaderOwner: {"b"}})
	}
	if n := len(a.owners); n == 0 || n > maxOwnedTopics {
		t.Errorf("the client remembers %d owners, want 1 to %d", n, maxOwnedTopics)
	}
}
