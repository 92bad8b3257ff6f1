package rest_test

import (
	"testing"

	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Package overview tests the rows. This test covers the query parameters, the cursor and the token's prefixes.
func TestOverview(t *testing.T) {
	a := withRight(t, rest.RightMonitor, "shop.")
	for _, name := range []string{"bank.orders", "shop.mail", "shop.orders"} {
		a.CreateTopic(name, topics.Config{})
	}
	token := []string{"Authorization", "Bearer s3cret"}
	want := func(query string, topics ...string) (page wire.Overview) {
		t.Helper()
		a.ok(t, &page, "GET", "/v1/overview?"+query, "", token...)
		var got []string
		for _, r := range page.Rows {
			got = append(got, r.Topic)
		}
		wantEqual(t, query, got, topics)
		return page
	}
	first := want("limit=1", "shop.mail")
	wantEqual(t, "topics", first.Totals.Topics, 2)
	wantEqual(t, "the last cursor", want("cursor="+first.NextCursor, "shop.orders").NextCursor, "")
	want("search=orders", "shop.orders")
	want("topic=shop.mail", "shop.mail")
	want("topic=bank.orders")
	for field, query := range map[string]string{"topic": "topic=a/b", "cursor": "cursor=MXg", "sort": "sort=size", "filter": "filter=red"} {
		wantError(t, query, new(a.do(t, "GET", "/v1/overview?"+query, "", token...).apiError()), queue.CodeInvalidArgument, field)
	}
}
