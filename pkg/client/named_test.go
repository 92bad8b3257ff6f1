package client_test

import (
	"errors"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// startLosingResponses returns a client of a server whose first response to each PUT or DELETE of a named message is lost.
func startLosingResponses(t *testing.T) *client.Client {
	t.Helper()
	api := rest.New(testsys.New(teststore.New(t, teststore.Options{}), system.Deps{}).Process.System, rest.Deps{})
	var mu sync.Mutex // guards lose
	lose := false
	return clientOfHandler(t, func(w http.ResponseWriter, r *http.Request) {
		mu.Lock()
		defer mu.Unlock()
		if r.Method != http.MethodGet && strings.HasSuffix(r.URL.Path, "/named") {
			lose = !lose
		}
		if lose {
			api.ServeHTTP(httptest.NewRecorder(), r)
			w.WriteHeader(http.StatusBadGateway)
			return
		}
		api.ServeHTTP(w, r)
	})
}

func clientOfHandler(t *testing.T, handler http.HandlerFunc) *client.Client {
	t.Helper()
	server := httptest.NewServer(handler)
	t.Cleanup(server.Close)
	c, err := client.New(server.URL, client.Options{Retry: client.RetryPolicy{MinDelay: time.Millisecond}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.Close)
	return c
}

func TestNamedMessagesSurviveLostResponses(t *testing.T) {
	t.Parallel()
	const name = "cart/../4 2+%é"
	c, ctx := startLosingResponses(t), t.Context()
	topic(t, c, "later", client.TopicConfig{Delays: new(client.DelaysAllowed)})
	first, err := c.ReplaceNamed(ctx, "later", name, client.Message{Body: []byte("first"), Delay: new(time.Minute)})
	if err != nil || first.Replaced {
		t.Fatalf("the first message: got %+v, %v; want it to replace nothing, not even its own first attempt", first, err)
	}
	second, err := c.ReplaceNamed(ctx, "later", name, client.Message{
		Key: []byte("k"), Body: []byte("\xffsecond"), Headers: map[string]string{"a": "b"}, Delay: new(2 * time.Minute), TTL: time.Hour,
	})
	if err != nil || !second.Replaced || second.Visible.Sub(second.Created) != 2*time.Minute || second.Expires.Sub(second.Created) != time.Hour {
		t.Fatalf("the second message: got %+v, %v", second, err)
	}
	m, err := c.GetNamed(ctx, "later", name)
	if err != nil || m.DelayedID != second.Delayed.String() || m.DedupID != name || string(m.Key)+string(m.Body)+m.Headers()["a"] != "k\xffsecondb" || !m.Named {
		t.Fatalf("GetNamed: got %+v, %v", m, err)
	}
	if _, err := c.CancelNamed(ctx, "mistyped", name); !errors.Is(err, client.ErrTopicNotFound) {
		t.Errorf("CancelNamed on a missing topic: got %v, want ErrTopicNotFound", err)
	}
	if result, err := c.CancelNamed(ctx, "later", name); err != nil || !result.Cancelled {
		t.Errorf("CancelNamed: got %+v, %v", result, err)
	}
	if _, err := c.PreviewNamed(ctx, "later", name, 0); !errors.Is(err, client.ErrDelayedNotFound) {
		t.Errorf("after the cancellation: got %v, want ErrDelayedNotFound", err)
	}
	if now, err := c.ReplaceNamed(ctx, "later", name, client.Message{}); err != nil || now.ID.Segment == "" || now.ID.Offset != 0 {
		t.Errorf("without a delay: got %+v, %v; want the topic's first message", now, err)
	}
}

func TestCancelNamedWithoutAWaitingMessage(t *testing.T) {
	t.Parallel()
	api := rest.New(testsys.New(teststore.New(t, teststore.Options{}), system.Deps{}).Process.System, rest.Deps{})
	c := clientOfHandler(t, api.ServeHTTP)
	topic(t, c, "later", client.TopicConfig{Delays: new(client.DelaysAllowed), DedupWindow: client.Seconds(time.Minute)})
	if _, err := c.ReplaceNamed(t.Context(), "later", "due", client.Message{}); err != nil {
		t.Fatal(err)
	}
	for name, want := range map[string]error{"due": client.ErrAlreadyPromoted, "absent": client.ErrDelayedNotFound} {
		if result, err := c.CancelNamed(t.Context(), "later", name); err != nil || result.Cancelled || !errors.Is(result.Reason, want) {
			t.Errorf("%s: got %+v, %v; want the reason %v", name, result, err, want)
		}
	}
}

func TestReplacementArrivesWithOnlyItsOwnHeaders(t *testing.T) {
	t.Parallel()
	api := rest.New(testsys.New(teststore.New(t, teststore.Options{}), system.Deps{}).Process.System, rest.Deps{})
	c, ctx := clientOfHandler(t, api.ServeHTTP), t.Context()
	topic(t, c, "later", client.TopicConfig{})
	if _, err := c.CreateSubscription(ctx, "later", "s", client.SubscriptionConfig{}); err != nil {
		t.Fatal(err)
	}
	if _, err := c.ReplaceNamed(ctx, "later", "doc", client.Message{}); err != nil {
		t.Fatal(err)
	}
	claimed, err := c.Claim(ctx, "later", "s", client.ClaimOptions{})
	if err != nil || len(claimed) != 1 {
		t.Fatalf("got %v, %v", claimed, err)
	}
	if _, has := claimed[0].Header("spillway-name"); has || claimed[0].Headers() != nil || !claimed[0].Named {
		t.Errorf("got %+v, want a named message without headers", claimed[0])
	}
}

func TestRetriedCancellationTellsTheTruth(t *testing.T) {
	t.Parallel()
	api := rest.New(testsys.New(teststore.New(t, teststore.Options{}), system.Deps{}).Process.System, rest.Deps{})
	direct, ctx := clientOfHandler(t, api.ServeHTTP), t.Context()
	topic(t, direct, "later", client.TopicConfig{Delays: new(client.DelaysAllowed)})
	schedule := func(name string) string {
		result, err := direct.ReplaceNamed(ctx, "later", name, client.Message{Delay: new(time.Minute)})
		if err != nil {
			t.Error(err)
		}
		return result.Delayed.String()
	}
	failingOnce := func(firstAttempt func(*http.Request)) *client.Client {
		var first sync.Once
		return clientOfHandler(t, func(w http.ResponseWriter, r *http.Request) {
			serve := api.ServeHTTP
			first.Do(func() {
				firstAttempt(r)
				serve = func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusBadGateway) }
			})
			serve(w, r)
		})
	}
	reachesServer := func(r *http.Request) { api.ServeHTTP(httptest.NewRecorder(), r) }
	for name, waiting := range map[string]bool{"waiting": true, "unused": false} {
		if waiting {
			schedule(name)
		}
		result, err := failingOnce(func(r *http.Request) { reachesServer(r); schedule(name) }).CancelNamed(ctx, "later", name)
		if _, getErr := direct.GetNamed(ctx, "later", name); err != nil || result.Cancelled != waiting || getErr != nil {
			t.Errorf("%s: got %+v, %v; the newer message: %v", name, result, err, getErr)
		}
	}
	if result, err := failingOnce(func(*http.Request) {}).CancelNamed(ctx, "later", "absent"); err != nil || result.Cancelled {
		t.Errorf("an absent name: got %+v, %v", result, err)
	}
	id := schedule("by ID")
	if err := failingOnce(reachesServer).CancelDelayed(ctx, "later", id); err != nil {
		t.Errorf("by ID: %v", err)
	}
	if err := failingOnce(func(*http.Request) {}).CancelDelayed(ctx, "later", id); !errors.Is(err, client.ErrDelayedNotFound) {
		t.Errorf("by ID, again: got %v, want ErrDelayedNotFound", err)
	}
}

func TestMissingRouteOfNamedMessagesIsAnError(t *testing.T) {
	t.Parallel()
	var failed sync.Once
	c := clientOfHandler(t, func(w http.ResponseWriter, _ *http.Request) {
		status := http.StatusNotFound
		failed.Do(func() { status = http.StatusBadGateway }) // a missing route must not look like the success of this attempt
		w.WriteHeader(status)
	})
	_, cancelErr := c.CancelNamed(t.Context(), "t", "n")
	_, getErr := c.GetNamed(t.Context(), "t", "n")
	_, replaceErr := c.ReplaceNamed(t.Context(), "t", "n", client.Message{})
	for _, err := range []error{cancelErr, getErr, replaceErr} {
		if queue.CodeOf(err) != queue.CodeRouteNotFound {
			t.Errorf("got %v, want route_not_found", err)
		}
	}
}
