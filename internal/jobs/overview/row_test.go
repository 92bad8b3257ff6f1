package overview_test

import (
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/system"
)

func TestRowsAreSortedByHarm(t *testing.T) {
	simulate(t, system.Deps{}, func(f *fixture) {
		f.create("healthy", "idle", "paused")
		f.CreateTopic("lost", topics.Config{Retention: topics.Retention{Age: time.Minute}})
		f.Subscribe("lost", "s", topics.SubscriptionConfig{})
		f.Must(f.Topics.Pause(f.t.Context(), "paused", true))
		f.send("idle", 1)
		f.send("lost", 1)
		f.Advance(time.Minute)
		var names []string
		for _, row := range f.page(all).Rows {
			names = append(names, row.Topic)
		}
		wantEqual(f.t, "order", strings.Join(names, " "), "lost idle paused healthy")
	})
}
