package backfillcmd

import (
	"testing"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/data/backfill"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

func TestProgressShowsTheServersEstimate(t *testing.T) {
	for want, pace := range map[string]wire.Pace{
		"":                      {},
		", 100/s, 40s left":     {FinishRate: 100, TimeLeft: 40},
		", 12/min, 22m30s left": {FinishRate: 0.2, TimeLeft: 1350},
		", 4/h, 1000h0m0s left": {FinishRate: 4.0 / 3600, TimeLeft: 3_600_000},
	} {
		status := wire.JobQueueStatus{Jobs: 10_000, Totals: wire.Totals{Succeeded: 5990, DeadLettered: 10}, Pace: pace}
		if got, want := progressText(&backfill.Status{JobQueueStatus: status}), "6,000 of 10,000 jobs (60%), 10 failed"+want; got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
