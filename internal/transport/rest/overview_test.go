package rest_test

import (
	"context"
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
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

func TestOverviewSelectsTheServersProblems(t *testing.T) {
	handler := rest.New(newSystem(t).Process.System, rest.Deps{
		Tokens: []rest.Token{{Name: "shop", Secret: "s3cret", Rights: []rest.Right{rest.RightMonitor}, Prefixes: []string{"shop."}}},
		Problems: func(_ context.Context, scope record.Scope) []wire.Problem {
			problems := []wire.Problem{{Code: wire.ProblemReloadFailed, Cause: "reload"}}
			for _, topic := range []string{"bank.orders", "shop.order", "shop.orders"} {
				if scope.Covers(topic) {
					problems = append(problems, wire.Problem{Code: wire.ProblemFailoverLoss, Cause: topic})
				}
			}
			return problems
		},
	})
	for query, want := range map[string][]string{
		"search=nothing": {"reload", "shop.order", "shop.orders"}, "topic=shop.order": nil, "topic=bank.orders": nil,
	} {
		r, w := httptest.NewRequestWithContext(t.Context(), "GET", "/v1/overview?"+query, nil), httptest.NewRecorder()
		r.Header.Set("Authorization", "Bearer s3cret")
		handler.ServeHTTP(w, r)
		var page wire.Overview
		if err := json.Unmarshal(w.Body.Bytes(), &page); err != nil || w.Code != http.StatusOK {
			t.Fatalf("%s: got status %d, %v", query, w.Code, err)
		}
		var got []string
		for _, p := range page.Problems {
			got = append(got, p.Cause)
		}
		wantEqual(t, query, got, want)
	}
}
