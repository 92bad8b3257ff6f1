package api

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// forwardSubscription is the subscription that forwards in these tests.
const forwardSubscription = "/v1/topics/%s/subscriptions/out"

func (fx *accessFixture) subscribeInOrder(topic string) {
	fx.operator.must("PUT "+forwardSubscription+` {"ordering":"key"}`, topic)
}

func setForward(c caller, e ends) response {
	return c.do("PUT "+forwardSubscription+`/trigger {"forward":{"topic":%q}}`, e[fromEnd], e[toEnd])
}

func (c caller) forward(from, to string) {
	c.fx.T.Helper()
	c.fx.subscribeInOrder(from)
	if got := setForward(c, ends{from, to}); !got.succeeded() {
		c.fx.T.Fatalf("forwarding %s to %s: %v", from, to, got)
	}
}

// sendBodies produces a message for each word, with the topic's name as its key.
func (fx *accessFixture) sendBodies(topic, words string) {
	for body := range strings.FieldsSeq(words) {
		fx.operator.must(`POST /v1/topics/%s/messages {"messages":[{"key":%[1]q,"body":%q}]}`, topic, body)
	}
}

// bodiesIn waits longer than a failing trigger does, and returns the bodies in a topic.
func (fx *accessFixture) bodiesIn(topic string) (bodies []string) {
	fx.Advance(2 * time.Minute)
	type page struct{ Messages []struct{ Body string } }
	for _, m := range decode[page](fx.T, fx.operator.must("GET /v1/topics/%s/messages?limit=100", topic)).Messages {
		bodies = append(bodies, m.Body)
	}
	return bodies
}

func (fx *accessFixture) wantBodies(topic, want string) {
	fx.T.Helper()
	if got := strings.Join(fx.bodiesIn(topic), " "); got != want {
		fx.T.Errorf("%s has %.100q, want %.100q", topic, got, want)
	}
}

func (c caller) wantForwardError(topic, want string) {
	c.fx.T.Helper()
	got := decode[wire.Trigger](c.fx.T, c.must("GET "+forwardSubscription+"/trigger", topic)).Health.LastError
	if !strings.Contains(got, want) {
		c.fx.T.Errorf("the last error is %q, want %q in it", got, want)
	}
}

func (fx *accessFixture) compactForHours() {
	for range 4 {
		fx.Advance(3 * time.Hour)
		fx.Must(fx.Compact.Run(fx.T.Context()))
	}
}

// runForwardCase runs a test in which "src" forwards to "dst", and has forwarded the message "a". "other" is empty.
func runForwardCase(t *testing.T, name string, test func(*accessFixture)) {
	runAccessCase(t, name, func(fx *accessFixture) {
		for _, topic := range []string{"src", "dst", "other"} {
			fx.operator.must("PUT /v1/topics/%s {}", topic)
		}
		fx.sendBodies("src", "a")
		fx.operator.forward("src", "dst")
		fx.wantBodies("dst", "a")
		test(fx)
		fx.Audit()
	})
}

func TestForwardWithNames(t *testing.T) {
	runForwardCase(t, "it follows a link", func(fx *accessFixture) {
		fx.link("current", "dst")
		fx.operator.forward("src", "current")
		fx.sendBodies("src", "b")
		fx.wantBodies("dst", "a b")
		fx.link("current", "other")
		fx.sendBodies("src", "c")
		fx.wantBodies("other", "c")
		fx.wantBodies("dst", "a b")
	})
	runForwardCase(t, "max_hops ends a cycle that a link closes", func(fx *accessFixture) {
		fx.link("current", "dst")
		fx.operator.must("PUT "+forwardSubscription+`/trigger {"forward":{"topic":"current"},"max_hops":3}`, "src")
		fx.link("current", "src")
		fx.sendBodies("src", "b")
		fx.wantBodies("src", "a b b b b")
	})
	runForwardCase(t, "a renamed source continues", func(fx *accessFixture) {
		fx.rename("src", "moved")
		fx.sendBodies("moved", "b")
		fx.wantBodies("dst", "a b")
	})
	runForwardCase(t, "messages wait for a renamed destination, and use up no deliveries", func(fx *accessFixture) {
		fx.operator.must("PATCH "+forwardSubscription+` {"max_deliveries":1,"dead_letter_topic":"other"}`, "src")
		fx.rename("dst", "moved")
		fx.sendBodies("src", "b c")
		fx.wantBodies("moved", "a")
		fx.operator.wantForwardError("src", "does not exist")
		fx.link("dst", "moved")
		fx.wantBodies("moved", "a b c")
		fx.wantBodies("other", "")
	})
	runForwardCase(t, "forks neither forward nor receive until they are told to", func(fx *accessFixture) {
		fx.operator.must(`POST /v1/topics/src/fork {"to":"src-fork"}`)
		fx.operator.must(`POST /v1/topics/dst/fork {"to":"dst-fork"}`)
		fx.sendBodies("src", "b")
		fx.sendBodies("src-fork", "c")
		fx.wantBodies("dst", "a b")
		fx.wantBodies("dst-fork", "a")
		fx.operator.forward("src-fork", "dst-fork")
		fx.wantBodies("dst-fork", "a a c")
	})
}

func TestForwardWithOtherFeatures(t *testing.T) {
	runForwardCase(t, "a seek forwards again or skips", func(fx *accessFixture) {
		fx.operator.must("POST "+forwardSubscription+`/seek {"to":"earliest"}`, "src")
		fx.wantBodies("dst", "a a")
		fx.operator.must("POST "+forwardSubscription+"/pause {}", "src")
		fx.sendBodies("src", "skipped")
		fx.operator.must("POST "+forwardSubscription+`/seek {"to":"latest"}`, "src")
		fx.operator.must("POST "+forwardSubscription+"/resume {}", "src")
		fx.sendBodies("src", "b")
		fx.wantBodies("dst", "a a b")
		fx.compactForHours() // removes the cursors that the seeks replaced
	})
	runForwardCase(t, "a redriven message reaches every subscription of the destination", func(fx *accessFixture) {
		large := strings.Repeat("x", 2000)
		fx.operator.must(`PATCH /v1/topics/dst {"max_message_bytes":1024}`)
		fx.operator.must("PATCH "+forwardSubscription+` {"max_deliveries":1,"dead_letter_topic":"other"}`, "src")
		fx.sendBodies("src", large+" b")
		fx.wantBodies("other", large)
		fx.operator.must(`PATCH /v1/topics/dst {"max_message_bytes":4096}`)
		fx.operator.must("POST /v1/topics/other/redrive {}")
		fx.runRedrives()
		fx.wantBodies("dst", "a b "+large)
		fx.operator.must("PUT /v1/topics/dst/subscriptions/workers {}")
		if got := fx.operator.must("POST /v1/topics/dst/subscriptions/workers/claims {}"); !strings.Contains(got, large) {
			fx.T.Errorf("the claim lacks the redriven message: %s", got)
		}
	})
	runForwardCase(t, "copies outlive the source's retention", func(fx *accessFixture) {
		large := strings.Repeat("x", 100_000)
		fx.operator.must(`PATCH /v1/topics/src {"retention":{"age":3600}}`)
		fx.sendBodies("src", large)
		fx.compactForHours()
		fx.wantBodies("src", "")
		fx.wantBodies("dst", "a "+large)
	})
	runForwardCase(t, "two forwards into one topic keep their order", func(fx *accessFixture) {
		fx.operator.forward("other", "dst")
		want := map[string][]string{}
		for i := range 40 {
			topic := [...]string{"src", "other"}[i%2]
			want[topic] = append(want[topic], fmt.Sprint(topic, i))
			fx.sendBodies(topic, fmt.Sprint(topic, i))
		}
		for topic, bodies := range want {
			got := slices.DeleteFunc(fx.bodiesIn("dst"), func(body string) bool { return !strings.HasPrefix(body, topic) })
			if !slices.Equal(got, bodies) {
				fx.T.Errorf("got %v, want %v", got, bodies)
			}
		}
	})
	runForwardCase(t, "invalid requests", func(fx *accessFixture) {
		fx.subscribeInOrder("dst")
		for body, want := range map[string]int{
			`{"forward":{}}`:                              http.StatusBadRequest,
			`{"forward":{},"command":"c"}`:                http.StatusBadRequest,
			`{"forward":{"topic":"other"},"command":"c"}`: http.StatusBadRequest,
			`{"forward":{"topic":"a/b"}}`:                 http.StatusBadRequest,
			`{"forward":{"topic":"dst"}}`:                 http.StatusBadRequest,
			`{"forward":{"topic":"src"}}`:                 http.StatusBadRequest,
			`{"forward":{"topic":"absent"}}`:              http.StatusNotFound,
		} {
			if got := fx.operator.do("PUT "+forwardSubscription+"/trigger %s", "dst", body); got.status != want {
				fx.T.Errorf("%s: got %v, want status %d", body, got, want)
			}
		}
	})
}
