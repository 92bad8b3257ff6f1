package rest_test

import (
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/transport/rest"
)

// TestMemoryOfUndeclaredBodies: large bodies share the memory, whether or not their callers say how large they are.
func TestMemoryOfUndeclaredBodies(t *testing.T) {
	for name, body := range map[string]func(io.Reader) io.Reader{
		"declared":   func(r io.Reader) io.Reader { return r },
		"undeclared": func(r io.Reader) io.Reader { return io.MultiReader(r) },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				a := newSystem(t, func(d *rest.Deps) { d.BodyBytes = 1 << 20 })
				a.CreateTopic("orders", topics.Config{})
				a.Subscribe("orders", "billing", topics.SubscriptionConfig{})
				call := func() int {
					w := httptest.NewRecorder()
					large := strings.NewReader(`{"wait":20}` + strings.Repeat(" ", 900<<10))
					a.handler.ServeHTTP(w, httptest.NewRequest(http.MethodPost, "/v1/topics/orders/subscriptions/billing/claims", body(large)))
					return w.Code
				}
				var first sync.WaitGroup
				defer first.Wait()
				first.Go(func() { call() })
				synctest.Wait()
				if code := call(); code != http.StatusTooManyRequests {
					t.Errorf("a second large body is answered %d", code)
				}
			})
		})
	}
}
