package record

import (
	"strconv"
	"time"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// GapPassed returns when a checkpoint last passed messages that retention had dropped, or 0 if that was not recorded.
func (g *ReaderGroup) GapPassed() queue.Millis {
	ms, err := strconv.ParseInt(g.Advisory.Get(groupGapPassedTag), 10, 64)
	if err != nil {
		return 0
	}
	return queue.Millis(ms)
}

// SetGapPassed sets GapPassed.
func (g *ReaderGroup) SetGapPassed(at queue.Millis) {
	g.Advisory, _ = g.Advisory.With(groupGapPassedTag, strconv.FormatInt(int64(at), 10)) // a full section must not fail a checkpoint
}

// Truncated returns the part of DroppedUnread that is known to be due to a truncation or a purge.
func (g *ReaderGroup) Truncated() uint64 {
	messages, err := strconv.ParseUint(g.Advisory.Get(groupTruncatedTag), 10, 64)
	if err != nil {
		return 0
	}
	return messages
}

// AddTruncated adds to Truncated.
func (g *ReaderGroup) AddTruncated(messages uint64) {
	g.Advisory, _ = g.Advisory.With(groupTruncatedTag, strconv.FormatUint(g.Truncated()+messages, 10))
}

// MaxLatency is like AdvisorySettings.MaxLatency. A message is finished when a checkpoint has passed it.
func (g *ReaderGroup) MaxLatency() time.Duration {
	return g.Advisory.duration(groupMaxLatencyTag)
}

// SetMaxLatency sets MaxLatency.
func (g *ReaderGroup) SetMaxLatency(d time.Duration) (err error) {
	g.Advisory, err = g.Advisory.withDuration(groupMaxLatencyTag, d)
	return err
}
