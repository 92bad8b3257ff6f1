package rest_test

import (
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/transport/forwarded"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func newAPIWithConsumers(t *testing.T) *api {
	a := newAPI(t)
	a.produce(t, `{"body":"x"}`)
	return a
}

func TestConsumerIsNamedAndKeptAliveByExtensions(t *testing.T) {
	a := newAPIWithConsumers(t)
	var got wire.MessageList
	a.ok(t, &got, "POST", billing+"/claims", `{"visibility_timeout":3600}`, wire.HeaderConsumer, "web:1")
	pending := get[wire.PendingList](t, a, billing+"/pending").Messages[0]
	wantEqual(t, "pending", pending.Consumer, "web:1")
	wantEqual(t, "message", get[wire.MessageStatus](t, a, billing+"/messages/"+pending.ID).Consumer, "web:1")

	a.Advance(10 * time.Minute)
	wantEqual(t, "silent", get[wire.Subscription](t, a, billing).Status.Consumers[0].Silent, true)
	extend := fmt.Sprintf(`{"receipts":[%q],"visibility_timeout":60}`, got.Messages[0].Receipt)
	a.ok(t, nil, "POST", billing+"/extend", extend, wire.HeaderConsumer, "web:1")
	wantEqual(t, "consumers", get[wire.Subscription](t, a, billing).Status.Consumers,
		[]wire.ConsumerStatus{{Name: "web:1", LastSeenAt: wire.Time(a.Millis()), InFlight: 1}})
}

func TestConsumerBehindAProxyIsNamedAfterTheClient(t *testing.T) {
	r := httptest.NewRequest("POST", "/", http.NoBody)
	r.RemoteAddr = "127.0.0.1:5"
	r.Header.Set("X-Forwarded-For", "192.0.2.1")
	var name string
	api := func(_ http.ResponseWriter, r *http.Request) {
		name, _ = rest.ConsumerName(r, &rest.Token{Name: "shop"})
	}
	forwarded.Handler(http.HandlerFunc(api), forwarded.Options{Logger: slog.New(slog.DiscardHandler)}).ServeHTTP(nil, r)
	wantEqual(t, "name", name, "shop@192.0.2.1")
}

func TestConsumerNamesAreHiddenThroughALink(t *testing.T) {
	a := newAPIWithConsumers(t)
	a.ok(t, nil, "PUT", "/v1/links/live", `{"target":"orders"}`)
	rights := []rest.Right{rest.RightConsume}
	a = a.withDeps(rest.Deps{Tokens: []rest.Token{
		{Name: "owner", Secret: "owner", Rights: rights, Prefixes: []string{"live", "orders"}},
		{Name: "subscriber", Secret: "subscriber", Rights: rights, Prefixes: []string{"live", "billing"}},
		{Name: "guest", Secret: "guest", Rights: rights, Prefixes: []string{"live"}},
	}})
	const linked, name = "/v1/topics/live/subscriptions/billing", "owner@192.0.2.1" // httptest sets this address
	a.ok(t, nil, "POST", linked+"/claims", `{"visibility_timeout":3600}`, "Authorization", "Bearer owner")
	a.Advance(10 * time.Minute)
	for token, want := range map[string]string{"owner": name, "subscriber": name, "guest": record.HiddenName} {
		var sub wire.Subscription
		var pending wire.PendingList
		a.ok(t, &sub, "GET", linked, "", "Authorization", "Bearer "+token)
		a.ok(t, &pending, "GET", linked+"/pending", "", "Authorization", "Bearer "+token)
		inCause := strings.Split(sub.Status.Problems[0].Cause, `"`)[1]
		wantEqual(t, token, []string{sub.Status.Consumers[0].Name, inCause, pending.Messages[0].Consumer}, []string{want, want, want})
	}
}

func TestInvalidConsumerNameIsRejected(t *testing.T) {
	a := newAPI(t)
	for _, name := range []string{"a b", "é", strings.Repeat("a", queue.MaxConsumerNameBytes+1)} {
		for route, body := range map[string]string{"/claims": `{}`, "/ack": `{"receipts":["x"]}`} {
			got := a.do(t, "POST", billing+route, body, wire.HeaderConsumer, name).apiError()
			wantError(t, route, &got, queue.CodeInvalidArgument, wire.HeaderConsumer)
		}
	}
}
