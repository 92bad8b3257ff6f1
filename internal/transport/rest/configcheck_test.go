package rest_test

import (
	"context"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

func TestGuardedRequestsAreSerializedAcrossAReload(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		var checks atomic.Int32
		proceed := make(chan struct{})
		deps := rest.Deps{
			Tokens: []rest.Token{{Name: "shop", Secret: "s3cret", Rights: []rest.Right{rest.RightAdmin}, Prefixes: []string{"shop."}}},
			Guard: func(context.Context, rest.Proposal) (string, error) {
				checks.Add(1)
				<-proceed
				return "", nil
			},
		}
		before := newSystem(t).withDeps(deps)
		deps.Replaces = before.handler
		for _, a := range []*api{before, before.withDeps(deps)} {
			r := httptest.NewRequest(http.MethodDelete, "/v1/topics/shop.orders", http.NoBody)
			r.Header.Set("Authorization", "Bearer s3cret")
			go a.handler.ServeHTTP(httptest.NewRecorder(), r)
		}
		synctest.Wait()
		wantEqual(t, "checks while the first request is running", checks.Load(), 1)
		close(proceed)
		synctest.Wait()
		wantEqual(t, "checks after the first request", checks.Load(), 2)
	})
}
