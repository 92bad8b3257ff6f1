package client

import (
	"context"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

// pausedAtStart reports a paused topic only when the subscription is read.
type pausedAtStart struct{ *fakeServer }

func (s pausedAtStart) RoundTrip(req *http.Request) (*http.Response, error) {
	if req.Method != http.MethodGet {
		return s.fakeServer.RoundTrip(req)
	}
	if got := req.Header.Get("Accept"); got != wire.MediaTypeSettings {
		s.t.Errorf("got Accept %q, want %q", got, wire.MediaTypeSettings)
	}
	w := httptest.NewRecorder()
	w.Header().Set(wire.HeaderPaused, "true")
	writeFake(w, http.StatusOK, Subscription{CreatedAt: 1, ModifiedAt: 1})
	return w.Result(), nil
}

func TestConsumerStartsWithSettingsAndPause(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		c, err := New("http://fake", Options{HTTPClient: &http.Client{Transport: pausedAtStart{newFake(t)}}})
		if err != nil {
			t.Fatal(err)
		}
		wasPaused := false
		consumer, err := NewConsumer(c, "t", "s", ConsumerOptions{
			StopWhenEmpty: true, VisibilityTimeout: time.Minute, OnPause: func(paused bool) { wasPaused = wasPaused || paused },
		})
		if err != nil {
			t.Fatal(err)
		}
		if err := consumer.Run(t.Context(), func(context.Context, *Received) error { return nil }); err != nil || !wasPaused {
			t.Errorf("got %v and paused: %t, want a pause", err, wasPaused)
		}
	})
}
