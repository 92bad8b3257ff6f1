package trigger

import (
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// A probe that succeeds among bad messages has probably found a run of good ones. Its neighbors are therefore claimed
// before other messages, and then the neighbors of those that succeed, until the run ends on both sides.

const (
	// minNeighbors is how many messages on each side of a success are its neighbors, unless a batch has more.
	minNeighbors = 10
	// maxSpans bounds a spanList, and maxBadNeighbors the messages that a neighborhood remembers as bad.
	maxSpans        = 256
	maxBadNeighbors = 10_000
)

// neighborhood tracks the messages near successful probes. It is kept only in memory, and outlasts a cooldown.
type neighborhood struct {
	// all has every neighbor, and waiting those to claim next.
	all, waiting spanList
	// bad has the messages that have failed alone since the first successful probe. They are not tried again as
	// neighbors.
	bad map[queue.MessageID]bool
	// claiming is set while a claim of neighbors is in flight. Its result decides where the next one starts.
	claiming bool
}

func (n *neighborhood) claimable() bool { return len(n.waiting) > 0 && !n.claiming }

// amongBadMessages reports whether a probe has recently succeeded, so that further failures are probably the messages'.
func (p *prober) amongBadMessages(now queue.Millis) bool {
	return len(p.neighbors.all) > 0 && p.health.succeededRecently(now)
}

func (n *neighborhood) markBad(id queue.MessageID) {
	if n.bad == nil || len(n.bad) >= maxBadNeighbors {
		n.bad = make(map[queue.MessageID]bool)
	}
	n.bad[id] = true
}

// followSuccess runs after a job's call has handled messages. Once failures have ended, the order of claims no longer
// matters.
func (p *prober) followSuccess(j *job, messages []Message, now queue.Millis) {
	n := p.neighbors
	if elapsed(p.health.LastFailure, recentSuccess, now) {
		*n = neighborhood{}
		return
	}
	var around spanList
	for i := range messages {
		if id := messages[i].ID; j.swept || j.probe > otherKeys || n.all.contains(id) {
			around.add(spanAround(id, max(minNeighbors, p.view.config.BatchSize)))
		}
	}
	for _, span := range around {
		n.all.add(span)
		for id := (queue.MessageID{Segment: span.Segment, Offset: span.Lo}); id.Offset < span.Hi; id.Offset++ {
			if !n.bad[id] {
				n.waiting.add(spanAround(id, 0))
			}
		}
	}
}

// restore runs when a job is released without a call, so that its neighbors and probes keep their priority.
func (n *neighborhood) restore(j *job) {
	for i := range j.messages {
		if id := j.messages[i].ID; j.swept || n.all.contains(id) {
			n.waiting.add(spanAround(id, 0))
		}
	}
}

// claimNeighbors claims up to size messages of the first waiting span.
func (c *claimer) claimNeighbors(ctx context.Context, size int) {
	n := c.neighbors
	span := n.waiting[0]
	n.waiting, n.claiming = n.waiting[1:], true
	c.claimSpan(ctx, &consume.Selector{Within: &span, ExceptKeys: c.suspects.keys(nil)}, size, func(got []logview.Delivery) {
		n.claiming = false
		rest := span
		for _, delivery := range got {
			rest.Lo = max(rest.Lo, delivery.Offset+queue.Offset(delivery.Count))
		}
		if len(got) > 0 && rest.Lo < rest.Hi {
			n.waiting.add(rest)
		}
	})
}

// spanAround returns the messages that are at most distance away from one.
func spanAround(id queue.MessageID, distance int) consume.Span {
	n := queue.Offset(distance)
	return consume.Span{Segment: id.Segment, OffsetRange: record.OffsetRange{Lo: id.Offset - min(id.Offset, n), Hi: id.Offset + n + 1}}
}

// spanList holds the newest spans that were added, oldest first. They may overlap.
type spanList []consume.Span

// add extends a span that touches the given one, or else appends it.
func (l *spanList) add(span consume.Span) {
	for i := range *l {
		if o := &(*l)[i]; o.Segment == span.Segment && o.Lo <= span.Hi && span.Lo <= o.Hi {
			o.Lo, o.Hi = min(o.Lo, span.Lo), max(o.Hi, span.Hi)
			return
		}
	}
	*l = append((*l)[max(0, len(*l)+1-maxSpans):], span)
}

func (l *spanList) contains(id queue.MessageID) bool {
	return slices.ContainsFunc(*l, func(s consume.Span) bool { return s.Segment == id.Segment && s.Lo <= id.Offset && id.Offset < s.Hi })
}
