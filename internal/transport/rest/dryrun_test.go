package rest_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

func TestDryRunNeedsExactlyOneChange(t *testing.T) {
	a := newAPI(t)
	for path, bodies := range map[string][]string{
		orders:  {`{}`, `{"purge":true,"update":{}}`, `{"truncate":{}}`, `{"update":{"retention":{"age":5}}}`},
		billing: {`{"purge":false}`, `{"purge":true,"seek":{"to":"latest"}}`, `{"seek":{}}`},
	} {
		for _, body := range bodies {
			wantEqual(t, body, a.do(t, "POST", path+"/dry-run", body).StatusCode, 400)
		}
	}
}

func TestDryRunShowsUnreadMessagesOnlyToObservers(t *testing.T) {
	a := newAPI(t)
	a.Send("orders", produce.Message{})
	a.Advance(2 * time.Hour)
	for right, unread := range map[rest.Right]uint64{rest.RightProduce: 0, rest.RightMonitor: 1} {
		token := rest.Token{Name: "app", Secret: strings.Repeat("s", 32), Rights: []rest.Right{right}}
		var got wire.TopicEffect
		client := a.withDeps(rest.Deps{Tokens: []rest.Token{token}})
		client.ok(t, &got, "POST", orders+"/dry-run", `{"update":{"retention":{"age":3600}}}`, "Authorization", "Bearer "+token.Secret)
		wantEqual(t, "dropped", got.Stored, 1)
		wantEqual(t, "unread for "+string(right), got.Unread["billing"], unread)
	}
}

func TestPagesOfARedriveDryRunAddUp(t *testing.T) {
	a := newAPI(t)
	a.CreateTopic("other", topics.Config{})
	for i := range 12 {
		a.Send("orders", make([]produce.Message, 1000)...)
		if i == 2 {
			a.ok(t, nil, "POST", a.segmentPath()+"/split", "")
		}
	}
	var first, last wire.RedriveEffect
	a.ok(t, &first, "POST", orders+"/dead-letters/dry-run", `{"to":"other"}`)
	a.ok(t, &last, "POST", orders+"/dead-letters/dry-run?cursor="+first.NextCursor, `{"to":"other"}`)
	wantEqual(t, "last page", last, wire.RedriveEffect{Messages: 12_000 - first.Messages, UpTo: first.UpTo})
}

func dependentsOf(t *testing.T, a *api, topic string, headers ...string) string {
	t.Helper()
	var list wire.DependentList
	a.ok(t, &list, "GET", "/v1/topics/"+topic+"/dependents", "", headers...)
	var all []string
	for _, d := range list.Dependents {
		all = append(all, d.Kind+" "+strings.TrimPrefix(d.Topic+"/"+d.Name, "/"))
	}
	if list.Incomplete {
		all = append(all, "incomplete")
	}
	return strings.Join(all, ", ")
}

func TestDependents(t *testing.T) {
	a := newAPI(t)
	a.ok(t, nil, "PUT", "/v1/links/live", `{"target":"orders"}`)
	a.ok(t, nil, "PUT", orders+"/schedules/tick", `{"interval":60}`)
	a.ok(t, nil, "POST", orders+"/readers/index/join", `{"member":"m"}`)
	for _, topic := range []string{"bank", "orders.in"} {
		a.CreateTopic(topic, topics.Config{})
		a.Subscribe(topic, "s", topics.SubscriptionConfig{MaxDeliveries: 1, DeadLetterTopic: "orders", Ordering: record.OrderingKey})
	}
	a.ok(t, nil, "PUT", "/v1/topics/orders.in/subscriptions/s/trigger", `{"forward":{"topic":"live"}}`)
	const source, own = "dead_letter_source orders.in/s, ", "subscription billing, schedule tick, reader_group index"
	for _, name := range []string{"orders", "live"} {
		wantEqual(t, name, dependentsOf(t, a, name), "dead_letter_source bank/s, "+source+"forward orders.in/s, link live, "+own)
	}
	wantEqual(t, "sender", dependentsOf(t, a, "orders.in"), "subscription s, trigger s")

	token := rest.Token{Name: "shop", Secret: strings.Repeat("s", 32), Rights: []rest.Right{rest.RightMonitor}, Prefixes: []string{"orders"}}
	tenant := a.withDeps(rest.Deps{Tokens: []rest.Token{token}})
	wantEqual(t, "prefixes", dependentsOf(t, tenant, "orders", "Authorization", "Bearer "+token.Secret), source+own)

	a.ok(t, nil, "DELETE", "/v1/links/live", "")
	wantEqual(t, "deleted link", dependentsOf(t, a, "live"), "forward orders.in/s")
	a.Records.Damage(record.SubscriptionKey(a.Topic("bank").ID(), "s"))
	wantEqual(t, "damage", dependentsOf(t, a, "orders"), source+own+", incomplete")
	a.ok(t, nil, "DELETE", orders, "")
	a.CreateTopic("orders", topics.Config{})
	wantEqual(t, "created again", dependentsOf(t, a, "orders"), source+"incomplete")

	wantEqual(t, "SNS", dependentsOf(t, newAPIWithSubscribers(t), "foreign-dead"), "sns_subscription shop.sns/sqs")
}

func TestDependentsCostOneQueryPerTopic(t *testing.T) {
	a := newAPI(t)
	calls := func() int64 {
		a.Catalog.InvalidateAll()
		return a.Count(func() { dependentsOf(t, a, "orders") }).Total().Calls
	}
	alone := calls()
	for i := range 5 {
		topic := fmt.Sprint("q", i)
		a.CreateTopic(topic, topics.Config{})
		a.CreateTopic(topic+".dead", topics.Config{})
		a.Subscribe(topic, "s", topics.SubscriptionConfig{MaxDeliveries: 1, DeadLetterTopic: topic + ".dead"})
	}
	wantEqual(t, "store calls for 10 more topics", calls()-alone, 10)
}
