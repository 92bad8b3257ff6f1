package redrive

import (
	"bytes"

	"github.com/spillway-mq/spillway/internal/engine/consume"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func checkFilter(f *record.RedriveFilter) error {
	switch {
	case f.Until != 0 && f.Until <= f.From:
		return queue.Invalid("filter.until", nil, "must be later than filter.from")
	case len(f.Reason) > record.MaxReasonBytes:
		return queue.Invalid("filter.reason", record.MaxReasonBytes, "is longer than %d bytes", record.MaxReasonBytes)
	}
	return f.Headers.Validate("filter.headers")
}

func matches(f *record.RedriveFilter, o *consume.TransferCandidate) bool {
	reason, _ := o.Labels.Get(queue.HeaderDeadReason)
	return o.Visible >= f.From && (f.Until == 0 || o.Visible < f.Until) &&
		(f.Reason == "" || f.Reason == reason) &&
		(len(f.Key) == 0 || bytes.Equal(f.Key, o.Key)) &&
		f.Headers.Match(o.Headers.Get)
}
