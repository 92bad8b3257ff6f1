package peer

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/core/ownership"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

func TestClaimEndsWhenItsSenderFallsSilent(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		ended := make(chan time.Time, 1)
		h := owner(func(ctx context.Context, method ownership.Method, _ []byte) ([]byte, error) {
			if method == ownership.MethodClaim {
				<-ctx.Done()
				ended <- time.Now()
			}
			return nil, nil
		})
		call := func(sender string, method ownership.Method) {
			now := time.Now().UnixMilli()
			header := fmt.Sprintf("%s owner %d %d", sender, now, now)
			r := httptest.NewRequestWithContext(t.Context(), http.MethodPost, Path+string(method), nil)
			r.Header.Set(headerCall, header)
			r.Header.Set(headerSignature, requestEnvelope(method, header).sign([]byte(secret), nil))
			h.ServeHTTP(httptest.NewRecorder(), r)
		}
		for range 2 { // a sender that resumes can wait again
			began := time.Now()
			go call("sender", ownership.MethodClaim)
			for _, pinger := range []string{"sender", "sender", "sender", "other", "other", "other"} {
				time.Sleep(time.Second)
				call(pinger, ownership.MethodPing)
			}
			if got, want := (<-ended).Sub(began), 3*time.Second+maxSilence; got != want {
				t.Errorf("the claim ended after %v, want %v", got, want)
			}
		}
	})
}
