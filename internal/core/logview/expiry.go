package logview

import (
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// ExpiredRange is a range of messages that a scan has discarded because their time to live had ended.
type ExpiredRange struct {
	record.OffsetRange
	// Visible is when they became visible, and At when the last of them expired.
	Visible, At queue.Millis
	// Failed is set if they had been delivered before.
	Failed bool
}

// NoteExpired records that a scan discards r.
func (v *View) NoteExpired(r ExpiredRange) {
	if n := len(v.Expired); n > 0 {
		if last := &v.Expired[n-1]; last.Hi == r.Lo && last.Visible == r.Visible && last.At == r.At && last.Failed == r.Failed {
			last.Hi = r.Hi
			return
		}
	}
	v.Expired = append(v.Expired, r)
}
