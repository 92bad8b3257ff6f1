package statuscmd

import (
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

func TestTheWaitLastsWhileTheServerMakesProgress(t *testing.T) {
	for name, tc := range map[string]struct {
		limit                time.Duration
		unchecked, perSecond int
		stale, failed        bool
		want                 time.Duration
	}{
		"progress":     {limit: maxOverviewWait, unchecked: 10_000, perSecond: 200, want: 50 * time.Second},
		"too slow":     {limit: maxOverviewWait, unchecked: 10_000, perSecond: 1, want: 2 * time.Minute},
		"no progress":  {limit: maxOverviewWait, unchecked: 1, want: 15 * time.Second},
		"with --wait":  {unchecked: 10_000, perSecond: 200, want: 5 * time.Second},
		"stale":        {limit: maxOverviewWait, stale: true, want: 2 * time.Minute},
		"failed check": {limit: maxOverviewWait, stale: true, failed: true, want: 5 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				start, notices := time.Now(), 0
				_, err := overviewWait{defaultOverviewWait, tc.limit}.poll(t.Context(), func(string, ...any) { notices++ }, func() (*wire.Overview, error) {
					page := &wire.Overview{Totals: wire.OverviewTotals{Unchecked: tc.unchecked - tc.perSecond*int(time.Since(start).Seconds())}}
					if tc.stale {
						page.Totals.Age = 3600
					}
					if tc.failed {
						page.Rows = []wire.OverviewRow{{Age: 3600, Error: &wire.Error{}}}
					}
					return page, nil
				})
				if got := time.Since(start).Round(time.Second); err != nil || got != tc.want || (notices == 1) != (got > defaultOverviewWait) {
					t.Errorf("got %v after %v with %d notices, want to wait for %v", err, got, notices, tc.want)
				}
			})
		})
	}
}
