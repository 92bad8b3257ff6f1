package record

import (
	"strconv"
	"time"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// The entries of a reader group's advisory section.
const (
	// GroupHistoryTag holds the history of the group's diagnosis.
	GroupHistoryTag AdvisoryTag = 1
	// groupGapPassedTag holds GapPassed, in decimal milliseconds.
	groupGapPassedTag AdvisoryTag = 2
	// maxLatencyTag is 3, as for a subscription.
)

// GapPassed returns when a checkpoint last passed dropped messages, or 0 if that was not recorded.
func (g *ReaderGroup) GapPassed() queue.Millis {
	ms, err := strconv.ParseInt(g.Advisory.Get(groupGapPassedTag), 10, 64)
	if err != nil {
		return 0
	}
	return queue.Millis(ms)
}

// SetGapPassed sets GapPassed. The caller must have checked that the format level is at least FormatAdvisory.
func (g *ReaderGroup) SetGapPassed(at queue.Millis) {
	g.Advisory, _ = g.Advisory.With(FormatAdvisory, groupGapPassedTag, strconv.FormatInt(int64(at), 10)) // a full section must not fail a checkpoint
}

// MaxLatency is like Subscription.MaxLatency. A message is finished when a checkpoint has passed it.
func (g *ReaderGroup) MaxLatency() (d time.Duration, declared bool) { return g.Advisory.maxLatency() }

// SetMaxLatency is like Subscription.SetMaxLatency.
func (g *ReaderGroup) SetMaxLatency(d time.Duration) (err error) {
	g.Advisory, err = g.Advisory.withMaxLatency(d)
	return err
}
