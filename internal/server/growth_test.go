package server

import (
	"fmt"
	"log/slog"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/spillway-mq/spillway/internal/engine/produce"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/blob/memblob"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/seed"
)

// Even when store calls cost money, the topics of a new deployment appear in the metrics within minutes. The metric is
// absent until its value is known.
func TestUnboundedTopicsAppearInMetricsSoon(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		plan := fault.NewPlan(fault.Options{})
		sys := system.New(system.Deps{
			Meta: fault.Meta(memmeta.New(t), plan), Blob: memblob.New(t, time.Now, memblob.Options{}), IDs: seed.IDs(t),
		})
		g := &growthCollector{s: &Server{options: Options{Profile: system.AWSProcess(), Config: Config{Logger: slog.New(slog.DiscardHandler)}}}, topics: sys.Topics, start: time.Now()}
		registry := prometheus.NewPedanticRegistry()
		registry.MustRegister(g)
		scrape := func() string {
			families, err := registry.Gather()
			if err != nil {
				t.Fatal(err)
			}
			for _, f := range families {
				if f.GetName() == "spillway_unbounded_topics" {
					return fmt.Sprint(f.GetMetric()[0].GetGauge().GetValue())
				}
			}
			return "absent"
		}
		plan.Crash()
		if got := scrape(); got != "absent" {
			t.Errorf("while the store is down: got %s, want absent", got)
		}
		plan.Heal()
		if got := scrape(); got != "0" {
			t.Errorf("without a topic: got %s, want 0", got)
		}
		if _, _, err := sys.Topics.Create(t.Context(), "t", topics.Config{}); err != nil {
			t.Fatal(err)
		}
		if _, err := sys.Produce.Produce(t.Context(), produce.Request{Topic: "t", Messages: []produce.Message{{Body: []byte("x")}}}); err != nil {
			t.Fatal(err)
		}
		time.Sleep(growthEvery)
		if got := scrape(); got != "1" {
			t.Errorf("a minute after the start: got %s, want 1", got)
		}
		measurements, last := 0, g.at
		for range 24 * 60 {
			time.Sleep(time.Minute)
			scrape()
			if g.at != last {
				measurements, last = measurements+1, g.at
			}
		}
		// The interval doubles from a minute to an hour within seven measurements.
		if measurements > 24+7 {
			t.Errorf("got %d measurements in a day, want at most 31", measurements)
		}
	})
}
