package rest_test

import (
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

func TestStatusOfAHealthySubscriptionReadsNoKeys(t *testing.T) {
	a := newAPI(t)
	a.produce(t, `{"key":"a"},{"key":"b"}`)
	a.Claim("orders", "billing", 1)
	a.WantOps("GET", "get 1, get cursor 1, get head 1, get name 1, query topic 1", func() { // "get" is the absent list of consumers
		status := get[wire.Subscription](t, a, billing).Status
		if status.Problems != nil || status.Oldest != nil || status.LastClaimAt != wire.Time(now) {
			t.Errorf("got %+v, want only the time of the last claim", status)
		}
	})
}

func TestProblemsShowOnlyWhatTheCallerMaySee(t *testing.T) {
	a := newAPI(t)
	a.CreateTopic("orders.dead", topics.Config{})
	a.Subscribe("orders", "s", topics.SubscriptionConfig{
		Ordering: record.OrderingKey, Backoff: []time.Duration{time.Hour}, MaxDeliveries: 5, DeadLetterTopic: "orders.dead",
	})
	a.Must(a.Topics.Fence(t.Context(), "orders.dead", "fence", nil))
	a.ok(t, nil, "PUT", "/v1/links/shop.live", `{"target":"orders"}`)
	a.produce(t, `{"key":"c42"},{"key":"c42"}`)
	receipts := testsys.Receipts(a.Claim("orders", "s", 1))
	a.Must(a.Consume.Release(t.Context(), "orders", "s", receipts, consume.ReleaseOptions{Reason: "no customer"}))

	for right, content := range map[rest.Right]string{rest.RightRead: "c42 no customer", rest.RightMonitor: " "} {
		token := rest.Token{Name: "shop", Secret: "s3cret", Rights: []rest.Right{right}, Prefixes: []string{"shop."}}
		var sub wire.Subscription
		got := a.withDeps(rest.Deps{Tokens: []rest.Token{token}}).
			ok(t, &sub, "GET", "/v1/topics/shop.live/subscriptions/s", "", "Authorization", "Bearer s3cret")
		problems := sub.Status.Problems
		if len(problems) != 2 || problems[1].Code != wire.ProblemKeyBlocked || strings.Contains(string(got.body), "orders") {
			t.Fatalf("%s: got %s, want two problems and no name outside the prefix", right, got.body)
		}
		wantEqual(t, "command", problems[1].Command, "spillway pending show shop.live s "+a.messageID(0))
		wantEqual(t, "oldest message", sub.Status.Oldest, problems[1].Message)
		wantEqual(t, "key and reason", sub.Status.Oldest.Key+" "+sub.Status.Oldest.Reason, content)
	}
}
