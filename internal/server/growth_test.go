package server

import (
	"strings"
	"testing"
	"time"
)

// Even when store calls cost money, the topics of a new deployment appear in the metrics within minutes. The metric is
// absent until its value is known.
func TestUnboundedTopicsAppearInMetricsSoon(t *testing.T) {
	withServer(t, true, func(t *testing.T, w *fixture) {
		w.plan.Crash()
		if text, _ := w.scrape("metrics_unwatched_topics 1"); strings.Contains(text, "spillway_unbounded_topics") {
			t.Error("the metric has a value while the store is down")
		}
		w.plan.Heal()
		w.do("PUT", "/v1/topics/t", `{}`)
		w.scrape("unbounded_topics 0", "metrics_unwatched_topics 0")
		w.do("POST", "/v1/topics/t/messages", `{"messages":[{"body":"xy"}]}`)
		time.Sleep(time.Minute)
		w.scrape("unbounded_topics 1", "unbounded_topics_bytes 2")
	})
}
