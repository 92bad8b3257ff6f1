package client

import (
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/spillway-mq/spillway/pkg/queue"
)

func TestDiscardDeadLettersRequiresAFilter(t *testing.T) {
	requests := make(chan RedriveRequest, 4)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var req RedriveRequest
		if err := json.NewDecoder(r.Body).Decode(&req); err != nil {
			t.Error(err)
		}
		requests <- req
		w.Header().Set("Content-Type", "application/json")
		_, _ = io.WriteString(w, `{"state":"running"}`) // the client reports a lost response
	}))
	defer server.Close()
	c, err := New(server.URL, Options{})
	if err != nil {
		t.Fatal(err)
	}
	for _, filter := range []RedriveFilter{{Search: ""}, {Headers: queue.HeaderFilter{}}} {
		if _, err := c.DiscardDeadLetters(t.Context(), "dead", filter, DiscardOptions{}); !queue.Is(err, queue.KindInvalid) || len(requests) > 0 {
			t.Fatalf("the filter %+v: got %v after %d requests", filter, err, len(requests))
		}
	}
	if _, err := c.DiscardDeadLetters(t.Context(), "dead", RedriveFilter{Search: "x"}, DiscardOptions{Subscription: "s", Rate: 5}); err != nil {
		t.Fatal(err)
	}
	if got := <-requests; !got.Discard || got.Filter.Search != "x" || got.Subscription != "s" || got.Rate != 5 {
		t.Errorf("sent %+v", got)
	}
}
