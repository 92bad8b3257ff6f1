package export

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Bound is one end of a range: a time or a message ID. The zero value is unbounded.
type Bound struct {
	Time time.Time
	ID   queue.MessageID
}

// span is the offset range [Lo, Hi) of a segment.
type span struct {
	Segment queue.SegmentID `json:"segment"`
	Lo      queue.Offset    `json:"lo"`
	Hi      queue.Offset    `json:"hi"`
}

// plan returns the spans that currently hold the messages of the range. The segments of a key are in message order.
//
// Segments may split during the listing. plan skips the successors of a segment that was open when it was listed: they
// hold only messages newer than the plan, and exporting them would leave a gap before those messages.
func (e *Export) plan(ctx context.Context) ([]span, error) {
	only := cmp.Or(e.From.ID.Segment, e.To.ID.Segment)
	open := make(map[queue.SegmentID]bool)
	var spans []span
	found := only == ""
	for s, err := range e.Client.Segments(ctx, e.Topic) {
		if err != nil {
			return nil, err
		}
		if slices.ContainsFunc(s.Predecessors, func(id queue.SegmentID) bool { return open[id] }) {
			open[s.ID] = true
			continue
		}
		open[s.ID] = s.SealedAt == 0
		if only != "" && s.ID != only {
			continue
		}
		found = true
		sp := span{s.ID, s.FirstOffset, s.NextOffset}
		if sp.Lo, err = e.bound(ctx, s, e.From, sp.Lo); err != nil {
			return nil, err
		}
		if sp.Hi, err = e.bound(ctx, s, e.To, sp.Hi); err != nil {
			return nil, err
		}
		if sp.Lo, err = e.skipTooOld(ctx, sp); err != nil {
			return nil, err
		}
		if sp.Lo < sp.Hi {
			spans = append(spans, sp)
		}
	}
	if !found {
		return nil, &queue.Error{
			Op: "export", Subject: string(only), Kind: queue.KindNotFound, Code: queue.CodeSegmentNotFound, Message: "the topic has no segment of this message",
		}
	}
	return spans, nil
}

// skipTooOld returns the first offset of a span that is within the retention age. Older messages were gone before the
// export began, and must not count as removed while it ran.
func (e *Export) skipTooOld(ctx context.Context, s span) (queue.Offset, error) {
	for e.HasRetentionAge && s.Lo < s.Hi {
		got, err := e.Client.ReadRecords(ctx, e.Topic, client.RecordsOptions{Segment: s.Segment, Offset: s.Lo, Limit: 1, TopicID: e.TopicID})
		switch {
		case queue.Is(err, queue.KindCorrupt), queue.CodeOf(err) == queue.CodeSegmentNotFound: // the copy reports these
			return s.Lo, nil
		case err != nil:
			return 0, err
		case got.Dropped == 0:
			return s.Lo, nil
		}
		s.Lo += queue.Offset(got.Dropped)
	}
	return s.Lo, nil
}

// bound returns the offset in s that corresponds to b, or fallback if b is unbounded. The same time always maps to the
// same offset, so adjacent ranges contain each message once.
func (e *Export) bound(ctx context.Context, s *client.Segment, b Bound, fallback queue.Offset) (queue.Offset, error) {
	at := queue.MillisOf(b.Time)
	switch {
	case b.ID.Segment != "":
		return min(max(b.ID.Offset, s.FirstOffset), s.NextOffset), nil
	case b.Time.IsZero():
		return fallback, nil
	case s.CreatedAt.Millis() >= at:
		return s.FirstOffset, nil
	case s.SealedAt != 0 && s.SealedAt.Millis() < at:
		return s.NextOffset, nil
	}
	for m, err := range e.Client.PeekAll(ctx, e.Topic, client.PeekOptions{Segment: s.ID, From: b.Time, Limit: 1}) {
		if err != nil {
			return 0, err
		}
		return min(m.ID.Offset, s.NextOffset), nil
	}
	return s.NextOffset, nil
}
