package diagnose

import (
	"context"
	"encoding/json"
	"maps"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/audit"
	"github.com/spillway-mq/spillway/internal/admin/backlog"
	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// historyInterval is the minimum time between two samples, and between two updates of a growing loss.
	historyInterval = time.Minute
	// historyTimeout limits how long a diagnosis waits for the history to be written.
	historyTimeout = time.Second
	// maxHistoryBytes leaves room for the other entries of the advisory section.
	maxHistoryBytes = record.MaxAdvisoryBytes - 200
	// reportFor is how long lost messages and dead letters are reported, unless they are dismissed.
	reportFor = 24 * time.Hour
)

// history is what a diagnosis stores for later ones, which may run in other processes.
type history struct {
	Loss               Loss `json:"loss,omitzero"`
	TriggerLoss        Loss `json:"trigger_loss,omitzero"`
	TriggerDeadLetters Loss `json:"trigger_dead_letters,omitzero"`
	// ExpiryDismissed and DeadLettersDismissed are the times up to which expired messages and dead letters are not reported.
	ExpiryDismissed      queue.Millis       `json:"expiry_dismissed,omitempty"`
	DeadLettersDismissed queue.Millis       `json:"dead_letters_dismissed,omitempty"`
	Success              Success            `json:"success,omitzero"`
	Redelivery           backlog.Redelivery `json:"redelivery,omitzero"`
	JobWait              JobWait            `json:"job_wait,omitzero"`
	Pace                 paceHistory        `json:"pace,omitzero"`
	// Samples has a few samples of a subscription with a backlog, newest first.
	Samples []backlog.Sample `json:"samples,omitempty"`
	// SkippedExpired has record.SkippedExpiry.Messages at the time of each sample, unless it was 0.
	SkippedExpired map[queue.Millis]uint64 `json:"skipped_expired,omitempty"`
}

// historyOf returns a stored history, or an empty one if it is missing or malformed.
func historyOf[H history | readerGroupHistory](a record.Advisory, tag record.AdvisoryTag) (h H) {
	if json.Unmarshal([]byte(a.Get(tag)), &h) != nil {
		var empty H
		return empty
	}
	return h
}

// storeIn returns a with this history.
func (h history) storeIn(a record.Advisory) (record.Advisory, error) {
	h.SkippedExpired = maps.Clone(h.SkippedExpired)
	maps.DeleteFunc(h.SkippedExpired, func(at queue.Millis, n uint64) bool {
		return n == 0 || !slices.ContainsFunc(h.Samples, func(s backlog.Sample) bool { return s.At == at })
	})
	encoded, err := json.Marshal(h)
	if err != nil {
		return a, err
	}
	if len(encoded) > maxHistoryBytes && len(h.Samples) > 1 {
		h.Samples = h.Samples[:len(h.Samples)-1] // a shorter trend is better than none
		return h.storeIn(a)
	}
	if len(encoded) > maxHistoryBytes && len(h.Pace.Checkpoints) > 1 {
		h.Pace.Checkpoints = h.Pace.Checkpoints[:len(h.Pace.Checkpoints)-1]
		return h.storeIn(a)
	}
	return a.With(record.SubscriptionHistoryTag, string(encoded))
}

// updateHistory stores the loss and the current sample, if they are due. Errors are ignored: the diagnosis must also work
// while the store rejects writes, and the next one tries again.
func (s *Service) updateHistory(ctx context.Context, m *catalog.Map, f *Facts, h history, current backlog.Sample) {
	d := diagnosis{Facts: f}
	jobWaitDue := d.needsSamples() && d.waitsForJobs() && f.Now.Sub(h.JobWait.At).Abs() >= historyInterval
	sampleDue := d.needsSamples() && (len(h.Samples) == 0 || f.Now.Sub(h.Samples[0].At) >= historyInterval)
	lossDue := f.Loss.isDue(h.Loss, f.Now) || f.TriggerLoss.isDue(h.TriggerLoss, f.Now) || f.TriggerDeadLetters.isDue(h.TriggerDeadLetters, f.Now)
	redeliveryDue := f.redelivery.Claim != "" && f.redelivery != h.Redelivery && f.Now.Sub(h.Redelivery.Since).Abs() >= historyInterval
	pace, paceDue := d.nextPace(h.Pace, current)
	if f.DamagedSegments > 0 || !sampleDue && !lossDue && !redeliveryDue && !jobWaitDue && !paceDue {
		return
	}
	ctx, cancel := context.WithTimeout(audit.Exempt(ctx), historyTimeout)
	defer cancel()
	h.Loss = f.Loss
	h.TriggerLoss = f.TriggerLoss
	h.TriggerDeadLetters = f.TriggerDeadLetters
	h.Redelivery = f.redelivery
	h.JobWait = d.nextJobWait()
	h.Pace = pace
	if sampleDue {
		h.Success.NoneSince = f.Success.NoneSince
		h.Samples = withSample(h.Samples, current, d.trendWindow())
		skipped := map[queue.Millis]uint64{current.At: f.Subscription.SkippedExpiry(f.Now).Messages}
		maps.Copy(skipped, h.SkippedExpired)
		h.SkippedExpired = skipped
	}
	_ = s.Catalog.UpdateAdvisory(ctx, m, f.Subscription, func(stored record.Advisory) (record.Advisory, error) {
		if stored.Get(record.SubscriptionHistoryTag) != f.Subscription.Advisory.Get(record.SubscriptionHistoryTag) {
			return stored, nil // another diagnosis or a dismissal came first
		}
		return h.storeIn(stored)
	})
}

// Dismiss ends the problem wire.ProblemDropped or wire.ProblemDeadLetters for the messages that it has affected so far.
// The first also covers messages whose time to live has ended.
// For wire.ProblemCursorAhead, it removes the report of the last repair. If there is nothing to dismiss, it changes nothing.
//
// Errors: Invalid for another code; those of backlog.Service.Status.
func (s *Service) Dismiss(ctx context.Context, topic, subscription, code string) (dismissed bool, _ error) {
	if code != wire.ProblemDropped && code != wire.ProblemDeadLetters && code != wire.ProblemCursorAhead {
		return false, queue.Invalid("code", nil, "must be %s, %s or %s; other problems end with their cause",
			wire.ProblemDropped, wire.ProblemDeadLetters, wire.ProblemCursorAhead)
	}
	m, sub, err := s.Backlog.Views.ReloadSubscription(ctx, topic, subscription)
	if err != nil {
		return false, err
	}
	r, err := s.Subscription(ctx, m, sub, topic)
	if err != nil || !r.canDismiss(code) {
		return false, err
	}
	var drops, dead record.TriggerDrops
	if r.Trigger != nil {
		drops, dead = r.Trigger.Health.Drops, r.Trigger.Health.DeadLetters
	}
	err = s.Catalog.UpdateAdvisory(ctx, m, sub, func(stored record.Advisory) (record.Advisory, error) {
		if code == wire.ProblemCursorAhead {
			return stored.With(record.CursorRepairTag, "")
		}
		h := historyOf[history](stored, record.SubscriptionHistoryTag)
		if code == wire.ProblemDropped {
			h.Loss = Loss{Total: r.Status.Dropped, Dismissed: r.Status.Dropped, At: r.Now}
			h.ExpiryDismissed = r.Now
			h.TriggerLoss = Loss{Total: drops.Messages, Dismissed: drops.Messages, At: drops.Last}
		} else {
			h.DeadLettersDismissed = r.Now
			h.TriggerDeadLetters = Loss{Total: dead.Messages, Dismissed: dead.Messages, At: dead.Last}
		}
		return h.storeIn(stored)
	})
	return err == nil, err
}

// canDismiss reports whether a dismissal of the code would end something that the report shows.
func (r *Report) canDismiss(code string) bool {
	d := diagnosis{Facts: &r.Facts}
	switch {
	case code == wire.ProblemCursorAhead && d.cursorStillAhead() != nil:
		return false
	case code == wire.ProblemDropped && d.expired().Messages > 0: // reported under the code of its cause
		return true
	}
	return slices.ContainsFunc(r.Problems, func(p wire.Problem) bool { return p.Code == code })
}
