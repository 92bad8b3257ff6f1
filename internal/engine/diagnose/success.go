package diagnose

import (
	"cmp"
	"context"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/backlog"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file finds out whether any delivery succeeds. Nothing stores the time of an acknowledgement, so that follows from the
// samples.

// rememberRetriesFor is how long a message that succeeded after retries shows that the handler needs them.
const rememberRetriesFor = time.Hour

// Success describes the successful deliveries that diagnoses have seen.
type Success struct {
	// NoneSince is the time since which no message has succeeded. It is 0 if that is unknown, or if one just has.
	NoneSince queue.Millis `json:"none_since,omitempty"`
	// RetriedFor is about how long the last oldest message was retried before it succeeded, which was after RetriedAt.
	RetriedFor queue.Millis `json:"retried_for,omitempty"`
	RetriedAt  queue.Millis `json:"retried_at,omitempty"`
}

// assumingNone returns the value for the case that no message has succeeded since the earlier sample, which may be zero.
func (s Success) assumingNone(earlier backlog.Sample, now queue.Millis) Success {
	s.NoneSince = min(cmp.Or(s.NoneSince, earlier.At), earlier.At)
	if now.Sub(s.RetriedAt).Abs() >= rememberRetriesFor {
		s.RetriedFor, s.RetriedAt = 0, 0
	}
	return s
}

// findSuccess corrects f.Success, the result of assumingNone, if a message has succeeded since the sample of f.Flow.
func (s *Service) findSuccess(ctx context.Context, e *backlog.Examination, f *Facts, earlier backlog.Sample) {
	if f.Flow.Window == 0 {
		return
	}
	dropped := f.Dropped - min(f.Dropped, earlier.Dropped)
	finished := f.Flow.Finished - min(f.Flow.Finished, dropped)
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
	if earlier.OldestFailing != 0 && f.Now.Add(-f.OldestAge) > earlier.OldestFailing {
		f.Success.RetriedFor, f.Success.RetriedAt = earlier.At.Add(historyInterval)-earlier.OldestFailing, earlier.At
	}
}

// mayAllFail reports whether enough deliveries fail for it to matter whether any succeeds.
func (d diagnosis) mayAllFail() bool {
	return d.Failing >= minFailing && d.MostFailures >= persistentFailures || d.onlyDeadLetters() ||
		d.DeadLettered.Messages >= minBacklog && d.Now.Sub(d.DeadLettered.Last) < historyInterval
}

// onlyDeadLetters reports whether the last few messages have all ended as dead letters, and recently.
func (d diagnosis) onlyDeadLetters() bool {
	return d.DeadLettered.SinceSuccess >= minFailing && d.Now.Sub(d.DeadLettered.Last) < reportFinishedFor
}

// retriesAsUsual reports whether the failing messages are not much older than one that has recently succeeded. A handler that
// polls for something retries every message, and may finish one only every few minutes.
func (d diagnosis) retriesAsUsual() bool {
	return d.OldestAge < 2*time.Duration(d.Success.RetriedFor)*time.Millisecond
}
