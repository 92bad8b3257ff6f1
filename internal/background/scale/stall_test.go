package scale_test

import (
	"context"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// An update writes its rebalance request before the topic. A leader reads the old topic in between, and then stalls for longer
// than a topic is watched.
func TestStalledLeaderKeepsTheRequestOfAnUpdate(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		f := newFixture(t)
		f.CreateTopic("t", topics.Config{MinSegments: 1})
		f.Catalog.RequestRebalance(t.Context(), f.Topic("t"), false)
		finishUpdate := func(context.Context) {
			topic := *f.Topic("t").Topic
			topic.Config.MinSegments = 3
			f.PutRecord(&topic)
			f.Advance(time.Hour)
		}
		plan := fault.NewPlan(fault.Options{Before: finishUpdate}, fault.Rule{Op: "get all", Nth: 1, Fault: fault.Delay})
		f.Must(f.NewProcess(testsys.WithFaults(plan)).Scale.Run(t.Context()))
		f.Advance(time.Hour)
		f.runLeader()
		if n := len(f.Topic("t").Open); n < 3 {
			t.Errorf("the topic has %d segments, want at least 3", n)
		}
	})
}
