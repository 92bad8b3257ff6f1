package rest_test

import (
	"encoding/base64"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/store/meter"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

func deadLettersTo(topic string) string {
	return fmt.Sprintf(`{"max_deliveries": 1, "dead_letter_topic": %q}`, topic)
}

func TestStatusNamesBlockedDeadLetterTopic(t *testing.T) {
	a := newSystem(t)
	a.ok(t, nil, "PUT", "/v1/topics/orders", "")
	a.ok(t, nil, "PUT", "/v1/topics/dead", "")
	a.ok(t, nil, "PUT", "/v1/topics/orders/subscriptions/s", deadLettersTo("dead"))
	for _, step := range []struct{ method, path, body, want string }{
		{"PUT", "dead/fence", `{"token": "me"}`, wire.DeadLetterFenced},
		{"PUT", "dead/fence", `{"token": ""}`, ""},
		{"DELETE", "dead", "", wire.DeadLetterDeleted},
		{"PUT", "dead", "", ""},
		{"POST", "dead/seal", "", wire.DeadLetterSealed},
		{"PATCH", "orders/subscriptions/s", `{"max_deliveries": 0, "dead_letter_topic": ""}`, ""},
	} {
		a.ok(t, nil, step.method, "/v1/topics/"+step.path, step.body)
		var sub wire.Subscription
		a.ok(t, &sub, "GET", "/v1/topics/orders/subscriptions/s", "")
		if got := sub.Status.DeadLetterBlocked; got != step.want {
			t.Errorf("after %s %s %s: dead_letter_blocked is %q, want %q", step.method, step.path, step.body, got, step.want)
		}
	}
}

// TestStatusReadsDeadLetterTopicOnce: the status already reads the dead-letter topic for its name, so its state is free.
func TestStatusReadsDeadLetterTopicOnce(t *testing.T) {
	store, at := memmeta.New(t), time.Now()
	clock := func() time.Time { return at }
	a := newSystemOn(t, store, clock)
	a.ok(t, nil, "PUT", "/v1/topics/orders", "")
	a.ok(t, nil, "PUT", "/v1/topics/dead", "")
	a.ok(t, nil, "PUT", "/v1/topics/orders/subscriptions/plain", "")
	a.ok(t, nil, "PUT", "/v1/topics/orders/subscriptions/s", deadLettersTo("dead"))
	storeCalls := func(subscription string) int64 {
		counts := meter.New()
		newSystemOn(t, counts.Meta(store), clock).ok(t, nil, "GET", "/v1/topics/orders/subscriptions/"+subscription, "")
		return counts.Snapshot().Calls()
	}
	if extra := storeCalls("s") - storeCalls("plain"); extra != 2 {
		t.Errorf("a dead-letter topic adds %d store calls, want its name and its partition", extra)
	}
}

func TestDeadLetterSources(t *testing.T) {
	a, root := guarded(t, rest.RightAdmin, "shop."), []string{"Authorization", "Bearer root"}
	for _, topic := range []string{"hr.pay", "shop.a", "shop.b", "shop.dead", "shop.other", "tax"} {
		a.ok(t, nil, "PUT", "/v1/topics/"+topic, "", root...)
	}
	subscribe := func(topic, name, dead string) {
		a.ok(t, nil, "PUT", "/v1/topics/"+topic+"/subscriptions/"+name, deadLettersTo(dead), root...)
	}
	subscribe("shop.a", "inherited", "shop.dead")
	a.ok(t, nil, "DELETE", "/v1/topics/shop.dead", "", root...)
	a.ok(t, nil, "PUT", "/v1/topics/shop.dead", "", root...)
	subscribe("hr.pay", "secret", "shop.dead")
	subscribe("shop.b", "own", "shop.dead")
	subscribe("shop.b", "unrelated", "shop.other")
	a.ok(t, nil, "PUT", "/v1/links/shop.link", `{"target": "shop.b"}`, root...)

	for secret, want := range map[string]string{"root": "hr.pay/secret shop.a/inherited shop.b/own", "s3cret": "shop.a/inherited shop.b/own"} {
		for _, limit := range []int{1, 2, 100} {
			var got []string
			for cursor := ""; cursor != "&cursor="; {
				var page wire.DeadLetterSourceList
				a.ok(t, &page, "GET", fmt.Sprintf("/v1/topics/shop.dead/dead-letter-sources?limit=%d%s", limit, cursor), "", "Authorization", "Bearer "+secret)
				for _, source := range page.Sources {
					got = append(got, source.Topic+"/"+source.Subscription)
				}
				if name, _ := base64.RawURLEncoding.DecodeString(page.NextCursor); secret != "root" && strings.Contains(string(name), "hr.") {
					t.Errorf("the cursor reveals %q", name)
				}
				cursor = "&cursor=" + page.NextCursor
			}
			if strings.Join(got, " ") != want {
				t.Errorf("%s, pages of %d: %v, want %s", secret, limit, got, want)
			}
		}
	}
}
