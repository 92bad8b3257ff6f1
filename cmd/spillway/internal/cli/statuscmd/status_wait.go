package statuscmd

import (
	"context"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/render"
	"github.com/spillway-mq/spillway/internal/lib/backoff"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

const (
	// defaultOverviewWait is how long status keeps requesting an overview that is incomplete or stale. Without --wait, it
	// continues for progressWait after each sign of progress, up to maxOverviewWait.
	defaultOverviewWait = 5 * time.Second
	progressWait        = 15 * time.Second
	maxOverviewWait     = 2 * time.Minute
	// overviewInterval is the pause between those requests. The server checks more topics for each of them.
	overviewInterval = 250 * time.Millisecond
	// staleOverview is the age of a row from which a further request is worthwhile. On AWS, younger rows are not refreshed.
	staleOverview = 90 * time.Second
)

// overviewWait is how long to wait for a current overview. Progress extends the wait up to limit.
type overviewWait struct{ wait, limit time.Duration }

// poll repeats a request until the server has checked every topic recently, or the wait ends.
func (w overviewWait) poll(ctx context.Context, notify func(string, ...any), request func() (*wire.Overview, error)) (*wire.Overview, error) {
	start, wait, notified := time.Now(), w.wait, false
	unchecked := 0
	for first := true; ; first = false {
		page, err := request()
		if err != nil || isCurrent(&page.Totals) {
			return page, err
		}
		elapsed := time.Since(start)
		if page.Totals.Unchecked < unchecked || first && page.Totals.Unchecked > 0 || isCatchingUp(page) {
			wait = max(w.wait, min(elapsed+progressWait, w.limit))
			unchecked = page.Totals.Unchecked
		}
		if wait-elapsed <= overviewInterval {
			return page, nil
		}
		if elapsed > w.wait && !notified {
			notify("waiting for the server to check %s; --wait limits this", render.Plural(uint64(page.Totals.Topics), "topic"))
			notified = true
		}
		if err := backoff.Sleep(ctx, overviewInterval); err != nil {
			return nil, err
		}
	}
}

func isCurrent(t *wire.OverviewTotals) bool {
	return t.Unchecked == 0 && !t.MoreTopics && t.Age < staleOverview.Seconds()
}

// isCatchingUp reports whether further requests will renew the stalest row. A row whose checks fail stays stale.
func isCatchingUp(o *wire.Overview) bool {
	return o.Totals.Age >= staleOverview.Seconds() &&
		!slices.ContainsFunc(o.Rows, func(row wire.OverviewRow) bool { return row.Error != nil && row.Age >= o.Totals.Age })
}
