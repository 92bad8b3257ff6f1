package maintenance_test

import (
	"context"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// slowQueries makes each query, and so each visit, take a millisecond.
type slowQueries struct{ meta.Store }

func (s slowQueries) Query(ctx context.Context, q meta.Range) (meta.Page, error) {
	time.Sleep(time.Millisecond)
	return s.Store.Query(ctx, q)
}

func TestVisitsAreSpreadOnRequest(t *testing.T) {
	for spread, want := range map[time.Duration]time.Duration{0: 0, 300 * time.Millisecond: 300 * time.Millisecond, time.Minute: 500 * time.Millisecond} {
		simulate(t, func(f *fixture) {
			names := numbered(200)
			f.create(names...)
			for _, name := range names {
				f.Send(name, produce.Message{})
			}
			f.newLeader(testsys.WithMeta(slowQueries{f.Meta}))
			f.options.Spread = spread
			wantEqual(f.t, "visits", f.tick().Visits, len(names))
			sinceTick := time.Since(time.Now().Truncate(time.Minute))
			wantEqual(f.t, "duration of the run", sinceTick.Round(100*time.Millisecond), want)
		})
	}
}
