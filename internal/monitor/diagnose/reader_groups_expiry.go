package diagnose

import (
	"cmp"
	"fmt"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// readerGroupExpiry is the history of the messages that a reader group has lost to their time to live.
type readerGroupExpiry struct {
	// Loss adds up the increases of Counted, the last count, which falls when a checkpoint passes messages without counting them.
	Loss    Loss   `json:"loss,omitzero"`
	Counted uint64 `json:"counted,omitempty"`
	// WaitingSince is when the oldest message of readers.Lag.ExpiredInDoubt became visible, while the group was at Position. The
	// compactor removes that evidence from the topic.
	WaitingSince queue.Millis `json:"waiting_since,omitempty"`
	Position     uint64       `json:"position,omitempty"`
}

// expirySince advances the stored history. A member may still be handling the messages that expired during its lease, so those
// count only once they would be late. A group that stores its checkpoints within its max_latency thus gets no false alert.
func (f *ReaderGroupFacts) expirySince(stored readerGroupExpiry) readerGroupExpiry {
	x, last := readerGroupExpiry{Loss: stored.Loss, Counted: f.Expired.Messages}, f.Expired.Last
	if doubt := f.ExpiredInDoubt; doubt.Messages > 0 {
		since := doubt.Oldest
		if stored.Position == f.Position {
			since = min(since, cmp.Or(stored.WaitingSince, since))
		}
		if lateAt := since.Add(f.asSubscription().maxLatency()); f.Now > lateAt {
			x.Counted += doubt.Messages
			last = max(last, doubt.Last, lateAt)
		}
		if f.Now.Sub(since) >= historyInterval/2 { // saves a write for each check of a group that keeps up
			x.WaitingSince, x.Position = since, f.Position
		}
	}
	last = min(last, f.Now)
	if x.Counted > stored.Counted && last > x.Loss.At {
		if x.Loss.recent(f.Now) == 0 {
			x.Loss.Dismissed = x.Loss.Total
		}
		x.Loss.Total += x.Counted - stored.Counted
		x.Loss.Since, x.Loss.At = x.Loss.episodeUntil(last), last
	}
	return x
}

// isDue reports whether x must replace the stored history. A loss that merely grows is stored once in a historyInterval.
func (x readerGroupExpiry) isDue(stored readerGroupExpiry, now queue.Millis) bool {
	if x.Counted < stored.Counted || x.WaitingSince != stored.WaitingSince {
		return true
	}
	return x != stored && now.Sub(stored.Loss.At).Abs() >= historyInterval
}

func (f *ReaderGroupFacts) droppedByExpiry() *wire.Problem {
	loss := f.expiry.Loss
	lost := loss.recent(f.Now)
	if lost == 0 {
		return nil
	}
	var working queue.Millis
	if !f.ExpiredAhead && f.expiry.Counted == f.Expired.Messages { // the readers have passed the gap
		working = f.Now
	}
	return &wire.Problem{
		Code: wire.ProblemGroupDropped, Severity: f.asSubscription().lossSeverity(loss.Since, loss.At, working), Messages: lost,
		Cause:  fmt.Sprintf("The time to live of at least %s ended before the reader group %s had read them.", count(lost, "message"), f.Group),
		Action: "Start the group's readers or add more, or lengthen the time to live.",
	}
}
