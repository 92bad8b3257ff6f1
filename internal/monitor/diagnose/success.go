package diagnose

import (
	"cmp"
	"context"

	"github.com/spillway-mq/spillway/internal/admin/backlog"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file finds out whether any delivery succeeds. Nothing stores the time of an acknowledgement, so that follows from the
// samples.

// minFailing is how many messages must fail before it matters whether any succeeds.
const minFailing = 3

// Success describes the successful deliveries that diagnoses have seen.
type Success struct {
	// NoneSince is the time since which no message has succeeded. It is 0 if that is unknown, or if one just has.
	NoneSince queue.Millis `json:"none_since,omitempty"`
}

// assumingNone returns the value for the case that no message has succeeded since the earlier sample, which may be zero.
func (s Success) assumingNone(earlier backlog.Sample) Success {
	s.NoneSince = min(cmp.Or(s.NoneSince, earlier.At), earlier.At)
	return s
}

// findSuccess corrects f.Success, the result of assumingNone, if a message has succeeded since the sample of f.Flow.
func (s *Service) findSuccess(ctx context.Context, e *backlog.Examination, f *Facts, earlier backlog.Sample) {
	if f.Flow.Window == 0 {
		return
	}
	finished := excess(f.Flow.Finished, excess(f.Dropped, earlier.Dropped))
	maySkip := len(f.Subscription.Filter.Headers) > 0 || earlier.NextExpiry != 0 && earlier.NextExpiry <= f.Now
	if maySkip && finished > f.DeadLettered.DuringFlow && (diagnosis{Facts: f}).mayAllFail() {
		ctx, cancel := context.WithTimeout(ctx, inspectTimeout)
		defer cancel()
		if n, ok := s.Backlog.CountFinished(ctx, e, earlier); ok {
			finished = n
		}
	}
	if finished <= f.DeadLettered.DuringFlow { // moving a message to the dead-letter topic finishes it too
		return
	}
	f.Success.NoneSince = 0
	f.DeadLettered.SinceSuccess = 0
}

// mayAllFail reports whether enough deliveries fail for it to matter whether any succeeds.
func (d diagnosis) mayAllFail() bool {
	return d.Failing >= minFailing && d.MostFailures >= persistentFailures || d.DeadLettered.Messages >= minFailing && d.DeadLettered.Recent > 0
}
