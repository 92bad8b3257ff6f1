package backfillcmd

import (
	"testing"
	"time"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/data/backfill"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

func TestProgressEstimatesFromTheRecentRate(t *testing.T) {
	var p progress
	for _, step := range []struct {
		name              string
		after             time.Duration
		succeeded, failed uint64
		want              string
	}{
		{"jobs of an earlier run give no rate", 0, 5000, 0, "5,000 of 10,000 jobs (50%)"},
		{"first rate", 10 * time.Second, 5990, 10, "6,000 of 10,000 jobs (60%), 10 failed, 100/s, 40s left"},
		{"a stall raises the estimate", 20 * time.Second, 5990, 10, "6,000 of 10,000 jobs (60%), 10 failed, 50/s, 1m20s left"},
		{"the fast start is forgotten", 210 * time.Second, 7990, 10, "8,000 of 10,000 jobs (80%), 10 failed, 10/s, 3m20s left"},
		{"a seek starts again", 220 * time.Second, 10, 0, "10 of 10,000 jobs (0%)"},
		{"the end", 230 * time.Second, 10_000, 0, "10,000 of 10,000 jobs (100%)"},
	} {
		status := wire.JobQueueStatus{Jobs: 10_000, Totals: wire.Totals{Succeeded: step.succeeded, DeadLettered: step.failed}}
		p.observe(time.Unix(0, 0).Add(step.after), &backfill.Status{JobQueueStatus: status})
		if got := p.text(); got != step.want {
			t.Errorf("%s: got %q, want %q", step.name, got, step.want)
		}
	}
}
