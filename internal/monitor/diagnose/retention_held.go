package diagnose

import (
	"fmt"

	"github.com/spillway-mq/spillway/internal/lib/siunit"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// minHeldBytes is the least storage that is worth an operator's attention.
const minHeldBytes = 1_000_000

func (d diagnosis) retentionHeld() *wire.Problem {
	h := d.RetentionHold
	if h.Bytes < minHeldBytes {
		return nil
	}
	p := &wire.Problem{
		Code: wire.ProblemRetentionHeld, Severity: wire.SeverityInfo, Messages: h.Messages, Since: wire.Time(h.Visible),
		Cause: fmt.Sprintf("Message %s has been unfinished for %s, so retention keeps about %s of finished messages behind it.",
			h.Holder, FormatDuration(d.Now.Sub(h.Visible)), siunit.Bytes(h.HolderBytes)),
		Action:  "Process, skip or dead-letter the message. For long or postponed jobs, use a job queue, which frees each finished one.",
		Command: commandLine("pending show", []string{d.topic, d.Subscription.Name, h.Holder.String()}),
	}
	if h.Bytes > h.HolderBytes {
		p.Cause += fmt.Sprintf(" Messages in other segments hold back another %s.", siunit.Bytes(h.Bytes-h.HolderBytes))
	}
	return p
}
