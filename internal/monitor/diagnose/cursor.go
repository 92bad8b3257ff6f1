package diagnose

import (
	"cmp"
	"fmt"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// cursorAhead reports cursors that are beyond the end of their segments, or else a recent repair of such cursors.
func (d diagnosis) cursorAhead() *wire.Problem {
	return cmp.Or(d.cursorStillAhead(), d.cursorRepaired())
}

func (d diagnosis) cursorStillAhead() *wire.Problem {
	if len(d.Ahead) == 0 {
		return nil
	}
	first := d.Ahead[0]
	p := &wire.Problem{
		Code: wire.ProblemCursorAhead, Severity: wire.SeverityError,
		Cause: fmt.Sprintf("The subscription is beyond the end of %s, probably because a failover lost messages. "+
			"It has skipped any messages stored there since, and would skip %s.",
			count(len(d.Ahead), "segment"), idRange(first.Segment, first.End, first.Next)),
		Action:  "Start or resume a consumer now, or run fsck --repair. Either moves the subscription back and replays the skipped messages.",
		Command: "spillway help fsck",
	}
	for _, ahead := range d.Ahead {
		p.Messages += uint64(ahead.Next - ahead.End)
	}
	return p
}

func (d diagnosis) cursorRepaired() *wire.Problem {
	r, ok := d.Subscription.LastCursorRepair()
	if !ok || d.Now.Sub(r.At) >= reportFor {
		return nil
	}
	replayFrom := "earliest"
	if r.Since != 0 {
		// A seek skips all earlier messages, so it must not pass an unfinished one.
		replayFrom = min(r.Since, d.Now.Add(-d.OldestAge)).String()
	}
	p := &wire.Problem{
		Code: wire.ProblemCursorAhead, Severity: wire.SeverityWarning, Messages: r.Messages, Since: wire.Time(r.At),
		Cause: fmt.Sprintf("The subscription was beyond the end of %s, probably because a failover lost messages, and was moved back to %s.",
			count(r.Segments, "segment"), queue.MessageID{Segment: r.Segment, Offset: r.From}),
		Action: "Messages may still be missing in other segments, or before that ID if the failover was earlier. " +
			"To replay them, seek to a time before the failover. This problem is shown for a day, or until you dismiss it.",
		Command: d.command("subscription seek", "--to", replayFrom),
	}
	if r.From < r.End {
		p.Cause += fmt.Sprintf(" That replays %s, which it may have skipped.", idRange(r.Segment, r.From, r.End))
	}
	return p
}

// idRange describes the message IDs of the offsets [lo, hi).
func idRange(seg queue.SegmentID, lo, hi queue.Offset) string {
	first, last := queue.MessageID{Segment: seg, Offset: lo}, queue.MessageID{Segment: seg, Offset: hi - 1}
	if first == last {
		return first.String()
	}
	return fmt.Sprintf("%s to %s", first, last)
}
