package diagnose

import (
	"cmp"
	"fmt"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Loss tells the recent part of a subscription's count of dropped messages from the rest.
type Loss struct {
	// Total is the count, and At the latest time at which it can have grown.
	Total uint64       `json:"total"`
	At    queue.Millis `json:"at"`
	// Since is when the episode of losses began that lasted until At. It may be 0.
	Since queue.Millis `json:"since,omitempty"`
	// Dismissed is the part of Total that is no longer reported.
	Dismissed uint64 `json:"dismissed,omitempty"`
}

// advance returns the loss with the current count.
func (l Loss) advance(f *Facts) Loss {
	if f.Dropped > l.Total {
		switch {
		case f.NewestDropped < f.Subscription.Created, f.oldestPredatesSubscription(): // they were sent before the subscription existed
			l.Dismissed = f.Dropped
		case f.Now.Sub(l.At) >= reportFor:
			l.Dismissed = l.Total
		}
		at := min(f.LastDrop, f.Now)
		l.Since, l.At = l.episodeUntil(at), at
	}
	// The count falls if a longer retention age makes messages readable again.
	l.Total = f.Dropped
	l.Dismissed = min(l.Dismissed, l.Total)
	return l
}

// isDue reports whether l must replace the stored loss. A loss that merely grows is stored once in a historyInterval.
func (l Loss) isDue(stored Loss, now queue.Millis) bool {
	return l != stored && (l.Total < stored.Total || now.Sub(stored.At).Abs() >= historyInterval)
}

// episodeUntil returns the value of Since after a loss at the given time.
func (l Loss) episodeUntil(at queue.Millis) queue.Millis {
	if at == l.At {
		return l.Since
	}
	return record.EpisodeStart(l.Since, l.At, at)
}

// oldestPredatesSubscription reports whether the oldest unfinished message was sent before the subscription was created.
func (f *Facts) oldestPredatesSubscription() bool {
	return f.OldestAge > 0 && f.Now.Add(-f.OldestAge) < f.Subscription.Created
}

// recent returns the number of messages to report.
func (l Loss) recent(now queue.Millis) uint64 {
	if now.Sub(l.At) >= reportFor {
		return 0
	}
	return l.Total - l.Dismissed
}

// HasRecentLoss reports whether a problem reports dropped or expired messages, whether or not that loss has ended.
func (f *Facts) HasRecentLoss() bool {
	d := diagnosis{Facts: f}
	return f.Loss.recent(f.Now)+f.TriggerLoss.recent(f.Now)+d.expired().Messages+d.expiredDelayed().Messages > 0
}

func (d diagnosis) dropped() *wire.Problem {
	byRetention := d.droppedByRetention()
	byTrigger := d.droppedByTrigger()
	if byRetention != nil && byTrigger != nil && d.canReplay() {
		byRetention.Action += " If you have not recovered the undeliverable messages yet, fix the endpoint and run: " + d.replayCommand()
	}
	return combine(combine(byRetention, byTrigger), d.droppedWhileDelayed())
}

// combine merges two problems of one code, which may be nil, because metrics and dismissals identify a problem by its code.
func combine(p, other *wire.Problem) *wire.Problem {
	if p == nil || other == nil {
		return cmp.Or(p, other)
	}
	if p.Severity != wire.SeverityError {
		p.Severity = other.Severity
	}
	p.Messages += other.Messages
	p.Cause += " " + other.Cause
	return p
}

func (d diagnosis) droppedByRetention() *wire.Problem {
	lost := d.Loss.recent(d.Now)
	if lost == 0 {
		return nil
	}
	p := &wire.Problem{
		Code: wire.ProblemDropped, Severity: d.lossSeverity(d.Loss.Since, d.Loss.At, d.LastClaim), Messages: lost,
		Cause:   fmt.Sprintf("Retention has dropped %s that the subscription had not finished.", count(lost, "message")),
		Action:  "Send the messages again if you need them. To prevent another loss, consume sooner or keep messages for longer.",
		Command: commandLine("subscription dismiss", []string{d.topic, d.Subscription.Name, wire.ProblemDropped}),
	}
	action, command := d.retentionAdvice()
	if command != "" {
		p.Action, p.Command = action, command
	}
	p.Action += " This problem is shown for a day, or until you dismiss it."
	return p
}
