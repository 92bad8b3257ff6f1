package fleet

import (
	"bytes"
	"context"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

func TestBucketMonitorReportsOnlyLastingFailures(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		var log bytes.Buffer
		results := make(chan error)
		m := startBucketMonitor(t.Context(), func(context.Context) error { return <-results }, slog.New(slog.NewTextHandler(&log, nil)))
		defer m.close()
		denied, busy := &queue.Error{Kind: queue.KindDenied}, &queue.Error{Kind: queue.KindThrottled}
		for i, step := range []struct {
			result error
			ready  bool
		}{
			{denied, true},
			{denied, true},
			{nil, true},
			{busy, true},
			{busy, true},
			{busy, true},
			{denied, true},
			{denied, true},
			{denied, false},
			{denied, false},
			{nil, true},
		} {
			results <- step.result
			synctest.Wait()
			if err := m.ready(); (err == nil) != step.ready {
				t.Errorf("step %d: got %v, want ready to be %v", i, err, step.ready)
			}
		}
		if strings.Count(log.String(), "not ready") != 1 || strings.Count(log.String(), "available again") != 1 {
			t.Errorf("got the log %q, want one line for the start of the outage and one for its end", &log)
		}
	})
}
