package record

import (
	"strconv"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// The entries of a reader group's advisory section.
const (
	// GroupHistoryTag holds the history of the group's diagnosis.
	GroupHistoryTag AdvisoryTag = 1
	// groupGapPassedTag holds GapPassed, in decimal milliseconds.
	groupGapPassedTag AdvisoryTag = 2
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
