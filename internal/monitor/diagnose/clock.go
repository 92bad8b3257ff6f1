package diagnose

import (
	"fmt"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// wrongClock reports stored times that a clock which was ahead has left behind. It names the most urgent one.
func (d diagnosis) wrongClock() *wire.Problem {
	const cause, check = "A server's clock was ahead, or this one's is behind. ", "Check the clocks. Then "
	c := &d.Clock
	p := &wire.Problem{Code: wire.ProblemWrongClock, Severity: wire.SeverityError, Messages: c.Claimed + c.Waiting}
	switch {
	case p.Messages > 0:
		p.Cause = cause + fmt.Sprintf("That hides %s for up to %s.", count(p.Messages, "message"), FormatDuration(c.HiddenUntil.Sub(d.Now)))
		p.Action, p.Command = check+"retry the waiting messages.", d.command("pending retry", "--all")
		if c.Claimed > 0 {
			p.Action, p.Command = check+"release the messages in flight.", d.command("pending release", "--all")
		}
	case c.Segment != "":
		p.Severity = wire.SeverityWarning
		p.Cause = cause + fmt.Sprintf("The storage of segment %s will not be compacted or freed for %s.",
			c.Segment, FormatDuration(c.LastAppend.Sub(d.Now)))
		p.Action = check + "split or merge the segment, so that new messages go to another one."
		p.Command = commandLine("segments split", []string{d.topic, string(c.Segment)})
	default:
		return nil
	}
	return p
}

// unlessFuture returns the time of a past event, or 0 if a wrong clock has put it in the future, where it would hide
// problems until then.
func (d diagnosis) unlessFuture(at queue.Millis) queue.Millis {
	if at > d.Now.Add(queue.ClockSlack) {
		return 0
	}
	return at
}
