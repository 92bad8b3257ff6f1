package server

import (
	"fmt"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/spillway-mq/spillway/internal/engine/produce"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/blob/memblob"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

// TestGrowthIsSeenSoon: where reads cost money, too, the topics of a new deployment are in the metrics within minutes, and nothing is
// as long as it is not known.
func TestGrowthIsSeenSoon(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		plan := fault.NewPlan(fault.Options{})
		system := system.New(system.Deps{Meta: fault.Meta(memmeta.New(t), plan), Blob: memblob.New(t, time.Now, memblob.Options{})})
		g := &growth{s: &Server{o: Options{Fleet: true, Config: Config{Logger: slog.New(slog.DiscardHandler)}}}, topics: system.Topics, began: time.Now()}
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
			t.Errorf("%s while the store is away", got)
		}
		plan.Heal()
		if got := scrape(); got != "0" {
			t.Errorf("%s without a topic", got)
		}
		if _, _, err := system.Topics.Create(t.Context(), "t", topics.Config{}); err != nil {
			t.Fatal(err)
		}
		if _, err := system.Produce.Produce(t.Context(), produce.Request{Topic: "t", Messages: []produce.Message{{Body: []byte("x")}}}); err != nil {
			t.Fatal(err)
		}
		time.Sleep(growthEvery)
		if got := scrape(); got != "1" {
			t.Errorf("%s a minute after the start", got)
		}
		readings, last := 0, g.at
		for range 24 * 60 {
			time.Sleep(time.Minute)
			if scrape(); g.at != last {
				readings, last = readings+1, g.at
			}
		}
		if readings > 24+7 {
			t.Errorf("%d readings a day", readings)
		}
	})
}
