package fleet_test

import (
	"bytes"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/spillway-mq/spillway/internal/server"
	"github.com/spillway-mq/spillway/internal/server/fleet"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// failBucket makes the fake bucket reject its first n requests with the given method.
func failBucket(t *testing.T, method string, n int32, status int, code string) {
	t.Helper()
	backend, err := url.Parse(os.Getenv("AWS_ENDPOINT_URL_S3"))
	if err != nil {
		t.Fatal(err)
	}
	var seen atomic.Int32
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method != method || seen.Add(1) > n {
			httputil.NewSingleHostReverseProxy(backend).ServeHTTP(w, r)
			return
		}
		_, _ = io.Copy(io.Discard, r.Body)
		http.Error(w, "<Error><Code>"+code+"</Code></Error>", status)
	}))
	t.Cleanup(proxy.Close)
	t.Setenv("AWS_ENDPOINT_URL_S3", proxy.URL)
}

func TestStartOnAWSWaitsOutThrottling_Slow(t *testing.T) {
	c := fakeAWS(t)
	failBucket(t, http.MethodGet, 4, http.StatusServiceUnavailable, "SlowDown")
	failBucket(t, http.MethodPut, 4, http.StatusServiceUnavailable, "SlowDown")
	var log bytes.Buffer
	prepared := 0
	s, err := fleet.Start(t.Context(), onAWS(c), server.Config{
		Access: server.Access{Listen: "127.0.0.1:0"}, Logger: slog.New(slog.NewTextHandler(&log, nil)),
		Prepare: func(http.Handler) error {
			prepared++
			if prepared == 1 {
				return &queue.Error{Kind: queue.KindThrottled}
			}
			return nil
		},
	})
	if err == nil {
		err = s.Close(t.Context())
	}
	if err != nil || prepared != 2 || strings.Count(log.String(), "waiting for it") != 2 || !strings.Contains(log.String(), "SlowDown") {
		t.Errorf("got %v after %d calls of Prepare; log:\n%s", err, prepared, &log)
	}
}

// Only the first request is denied, so a start that waited would succeed.
func TestStartOnAWSDoesNotWaitForADeniedRequest(t *testing.T) {
	for _, method := range []string{http.MethodGet, http.MethodPut} {
		c := fakeAWS(t)
		failBucket(t, method, 1, http.StatusForbidden, "AccessDenied")
		s, err := fleet.Start(t.Context(), onAWS(c), server.Config{Access: server.Access{Listen: "127.0.0.1:0"}})
		if err == nil {
			_ = s.Close(t.Context())
		}
		if err == nil || !strings.Contains(err.Error(), "AccessDenied") {
			t.Errorf("%s: got %v, want the denial", method, err)
		}
	}
}
