package backfillcmd

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"strings"
	"sync"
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
	// The rate is measured over rateWindow, or over a longer time if fewer than rateJobs jobs have finished in it.
	rateWindow = 2 * time.Minute
	rateJobs   = 20
)

// wait shows the progress until the end is announced, and returns the status at the end.
func (s *session) wait(ctx context.Context, flags *app.ProgressFlags, status *backfill.Status) (*backfill.Status, error) {
	start := time.Now()
	progress := new(progress)
	progress.observe(start, status)
	display := flags.StartSpinner(s.env, false, func() (int64, string) { return 0, progress.text() })
	if display == nil {
		display = flags.LogProgressEvery(s.env, logInterval, progress.text)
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
		progress.observe(time.Now(), status)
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

// progress estimates the time left from the recent rate. Jobs that earlier runs have finished do not count for it.
type progress struct {
	mu     sync.Mutex // guards the fields below
	status *backfill.Status
	now    time.Time
	// samples has the first observation, and those in which more jobs had finished.
	samples []sample
}

type sample struct {
	at       time.Time
	finished uint64
}

func (p *progress) observe(now time.Time, status *backfill.Status) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.status, p.now = status, now
	finished := status.Finished()
	switch last := len(p.samples) - 1; {
	case last < 0 || finished < p.samples[last].finished: // a seek has started a new round
		p.samples = []sample{{now, finished}}
	case finished > p.samples[last].finished:
		p.samples = append(p.samples, sample{now, finished})
	}
	for len(p.samples) > 1 && now.Sub(p.samples[1].at) >= rateWindow && finished-p.samples[1].finished >= rateJobs {
		p.samples = p.samples[1:]
	}
}

// text returns a line such as "250 of 1,000 jobs (25%), 3 failed, 12/s, 1m3s left".
func (p *progress) text() string {
	p.mu.Lock()
	defer p.mu.Unlock()
	s := p.status
	finished := min(s.Finished(), s.Jobs)
	text := fmt.Sprintf("%s of %s (%d%%)", units.Group(finished), render.Plural(s.Jobs, "job"), 100*finished/max(s.Jobs, 1))
	if s.DeadLettered > 0 {
		text += ", " + units.Group(s.DeadLettered) + " failed"
	}
	if s.State == wire.JobQueueSending {
		text += ", " + units.Group(s.Jobs-s.NotSent) + " sent"
	}
	first := p.samples[0]
	if recent, elapsed := s.Finished()-first.finished, p.now.Sub(first.at); recent > 0 && elapsed > 0 && finished < s.Jobs {
		seconds := min(float64(s.Jobs-finished)*elapsed.Seconds()/float64(recent), units.MaxShownSeconds)
		text += fmt.Sprintf(", %s/s, %s left", render.Rate(recent, elapsed), time.Duration(math.Ceil(seconds))*time.Second)
	}
	return text
}
