package backfillcmd

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"time"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/render"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/data/backfill"
	"github.com/spillway-mq/spillway/internal/config/units"
	"github.com/spillway-mq/spillway/internal/lib/backoff"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

const (
	// The pause between two reads of the status is a tenth of the time that has passed, within these bounds. A short
	// backfill thus ends promptly, and a long one makes few requests.
	minPollPause = 100 * time.Millisecond
	maxPollPause = 5 * time.Second
	// logInterval is the time between two lines of progress if standard error is not a terminal.
	logInterval = 30 * time.Second
)

// wait shows the progress until the end is announced, and returns the status at the end.
func (s *session) wait(ctx context.Context, flags *app.ProgressFlags, status *backfill.Status) (*backfill.Status, error) {
	start := time.Now()
	var latest atomic.Pointer[backfill.Status]
	latest.Store(status)
	text := func() string { return progressText(latest.Load()) }
	display := flags.StartSpinner(s.env, false, func() (int64, string) { return 0, text() })
	if display == nil {
		display = flags.LogProgressEvery(s.env, logInterval, text)
	}
	defer display.End()
	reported := make(map[string]bool)
	for !status.HasEnded() {
		if status.State == wire.JobQueueSubscriptionDeleted {
			return nil, s.SubscriptionDeletedError()
		}
		if err := backoff.Sleep(ctx, min(max(time.Since(start)/10, minPollPause), maxPollPause)); err != nil {
			return nil, context.Cause(ctx)
		}
		err := s.outages.RetryUnavailable(ctx, s.conn.Timeout, true, func() error {
			return s.conn.WithTimeout(ctx, func(ctx context.Context) (err error) {
				status, err = s.Status(ctx)
				return err
			})
		})
		if err != nil {
			return nil, cmp.Or(context.Cause(ctx), err)
		}
		s.outages.Recovered()
		if err := status.CheckAnnouncement(); err != nil {
			return nil, err
		}
		latest.Store(status)
		s.reportProblems(status, reported)
	}
	return status, nil
}

// reportProblems prints each problem that holds up the backfill, once.
func (s *session) reportProblems(status *backfill.Status, reported map[string]bool) {
	if status.State == wire.JobQueueRemoving { // its topics are deleted on purpose
		return
	}
	for i := range status.Problems {
		p := &status.Problems[i]
		if !reported[p.Code] && !isExpected(p) {
			reported[p.Code] = true
			s.env.Notify("%s; see: %s", render.Printable(p.Code+": "+strings.TrimSuffix(p.Cause, ".")), render.CommandOn("status", s.Name, backfill.Subscription))
		}
	}
}

// isExpected reports whether a problem is normal for a backfill, or is shown by its counts.
func isExpected(p *wire.Problem) bool {
	return p.Code == wire.ProblemDeadLetters || p.Code == wire.ProblemBackoff || p.Code == wire.ProblemRateLimited
}

// progressText returns a line such as "250 of 1,000 jobs (25%), 3 failed, 12/s, 1m3s left".
func progressText(s *backfill.Status) string {
	finished := min(s.Finished(), s.Jobs)
	text := fmt.Sprintf("%s of %s (%d%%)", units.Group(finished), render.Plural(s.Jobs, "job"), 100*finished/max(s.Jobs, 1))
	if s.DeadLettered > 0 {
		text += ", " + units.Group(s.DeadLettered) + " failed"
	}
	if s.State == wire.JobQueueSending {
		text += ", " + units.Group(s.Jobs-s.NotSent) + " sent"
	}
	if s.TimeLeft > 0 {
		text += ", " + render.Pace(s.Pace)
	}
	return text
}
