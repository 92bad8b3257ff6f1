package cli

import (
	"context"
	"fmt"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/exit"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/units"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func purgeLoss(ctx context.Context, s *connection, args []string) (loss, error) {
	if len(args) == 1 {
		return s.topicLoss(ctx, "permanently purge", args[0])
	}
	return s.subscriptionLoss(ctx, "purge", args[0], args[1])
}

// topicLoss counts all messages of a topic. verb says what happens to the topic.
func (s *connection) topicLoss(ctx context.Context, verb, topic string) (loss, error) {
	t, err := s.directTopic(ctx, topic)
	if err != nil {
		return loss{}, err
	}
	return loss{Messages: t.Messages.Ready + t.Messages.Delayed, Effect: verb + " topic " + s.contentsOf(ctx, topic, t).text()}, nil
}

// directTopic reads a topic. It rejects a link, as the server does for a purge, a truncation and a deletion.
func (s *connection) directTopic(ctx context.Context, name string) (*client.Topic, error) {
	t, err := s.client.GetTopic(ctx, name)
	if err == nil && t.Link != nil {
		return nil, exit.Usagef("%s is a link; specify the topic's own name", name)
	}
	return t, err
}

// subscriptionLoss counts the unfinished messages of a subscription. verb says what happens to the subscription.
func (s *connection) subscriptionLoss(ctx context.Context, verb, topic, name string) (loss, error) {
	st, err := s.statusOf(ctx, topic, name)
	if err != nil {
		return loss{}, err
	}
	count := plural(unfinishedOf(st), "unfinished message")
	if st.ReadyIsUpperBound {
		count = "up to " + count
	}
	return loss{Messages: unfinishedOf(st), Effect: fmt.Sprintf("%s %s with %s", verb, subject(topic, name), count)}, nil
}

func (s *connection) statusOf(ctx context.Context, topic, name string) (*wire.SubscriptionStatus, error) {
	sub, err := s.client.GetSubscription(ctx, topic, name)
	if err != nil {
		return nil, err
	}
	if sub.Status == nil {
		return nil, fmt.Errorf("the server sent no status for %s", subject(topic, name))
	}
	return sub.Status, nil
}

func (s *connection) truncationLoss(ctx context.Context, topic string, before client.Position) (loss, error) {
	if _, err := s.directTopic(ctx, topic); err != nil {
		return loss{}, err
	}
	_, n, err := s.locate(ctx, topic, before)
	if err != nil {
		return loss{}, err
	}
	return loss{Messages: n, Effect: fmt.Sprintf("permanently drop %s of topic %s, for all subscriptions", messageCount(n), topic)}, nil
}

// seekLoss returns an upper bound, because a status does not say which messages above a cursor's floor are finished.
func (s *connection) seekLoss(ctx context.Context, topic, name string, to client.Position) (loss, error) {
	if to.Message.Segment != "" { // in the other segments, a seek goes to the time of the message
		m, err := s.client.PreviewMessage(ctx, topic, to.Message, 0)
		if err != nil {
			return loss{}, err
		}
		to.Time = max(timeOf(m.Created), timeOf(m.Visible))
	}
	cut, _, err := s.locate(ctx, topic, to)
	if err != nil {
		return loss{}, err
	}
	st, err := s.statusOf(ctx, topic, name)
	if err != nil {
		return loss{}, err
	}
	var n uint64
	for _, seg := range st.Segments {
		if offset := cut[seg.Segment]; offset > seg.Floor {
			n += min(uint64(offset-seg.Floor), seg.Ready+seg.InFlight+seg.Delayed)
		}
	}
	return loss{Messages: n, Effect: fmt.Sprintf("move %s and skip %s", subject(topic, name), upTo(n, "unfinished message"))}, nil
}

func upTo(n uint64, what string) string {
	if n == 0 {
		return "no " + what + "s"
	}
	return "up to " + plural(n, what)
}

// updateLoss counts the stored messages that a stricter retention or compaction would drop.
func (s *connection) updateLoss(ctx context.Context, topic string, patch client.TopicPatch) (loss, error) {
	t, err := s.client.GetTopic(ctx, topic)
	if err != nil {
		return loss{}, err
	}
	if err := validatePatch(t.Config, patch); err != nil {
		return loss{}, err
	}
	var n uint64
	var note string
	if r := patch.Retention; r != nil {
		old := valueOf(t.Config.Retention)
		for _, age := range []struct{ to, from *float64 }{{r.Age, old.Age}, {r.Consumed, old.Consumed}} {
			start := float64(timeOf(time.Now())) - 1000*valueOf(age.to)
			if !stricter(valueOf(age.to), valueOf(age.from)) || start <= 0 {
				continue
			}
			_, older, err := s.locate(ctx, topic, client.Position{Time: wire.Time(start)})
			if err != nil {
				return loss{}, err
			}
			n = max(n, older)
		}
		if limit := valueOf(r.Bytes); stricter(limit, valueOf(old.Bytes)) && uint64(limit) < t.Messages.Bytes {
			kept := float64(t.Messages.Ready) * float64(limit) / float64(t.Messages.Bytes)
			n = max(n, t.Messages.Ready-uint64(kept))
			note = " (estimated from their mean size, to free " + units.FormatBytes(float64(t.Messages.Bytes-uint64(limit))) + ")"
		}
	}
	if compactsMore(t.Config, patch) {
		n = t.Messages.Ready
		note = " (compaction keeps only the newest of each key)"
	}
	return loss{Messages: n, Effect: fmt.Sprintf("update topic %s and drop %s%s", topic, upTo(n, "stored message"), note)}, nil
}

// validatePatch applies the server's rules for settings, so that a dry run or a question does not announce an update that
// would be refused.
func validatePatch(current wire.TopicConfig, patch client.TopicPatch) error {
	// These are the settings that limit others.
	config, err := topics.PatchConfig(topics.Defaults(), wire.TopicPatch{
		Delays: current.Delays, DefaultDelay: current.DefaultDelay, MaxDelay: current.MaxDelay,
		Retention: current.Retention, Compaction: current.Compaction,
	})
	if err != nil {
		return nil //nolint:nilerr // the server is a version with other rules, so only it can judge the patch
	}
	_, err = topics.PatchConfig(config, patch)
	return err
}

// compactsMore reports whether a patch turns on compaction, or extends it to unread messages.
func compactsMore(old client.TopicConfig, patch client.TopicPatch) bool {
	if valueOf(old.Compaction) != client.CompactionLatestPerKey {
		return valueOf(patch.Compaction) == client.CompactionLatestPerKey
	}
	return valueOf(patch.CompactUnread) && !valueOf(old.CompactUnread)
}

// valueOf returns the value of an optional setting, or the zero value.
func valueOf[T any](p *T) (v T) {
	if p != nil {
		v = *p
	}
	return v
}

// cancelLoss counts the messages among TOPIC ID... that are still delayed. It fails if there is none.
func cancelLoss(ctx context.Context, s *connection, args []string) (loss, error) {
	var n uint64
	var missing error
	for _, id := range slices.Compact(slices.Sorted(slices.Values(args[1:]))) {
		switch _, err := s.client.PreviewDelayed(ctx, args[0], id, 0); exit.CodeOf(err) {
		case exit.OK:
			n++
		case exit.NotFound, exit.Conflict:
			missing = err
		default:
			return loss{}, err
		}
	}
	if n == 0 {
		return loss{}, missing
	}
	return loss{Messages: n, Effect: fmt.Sprintf("permanently cancel %s of topic %s", plural(n, "delayed message"), args[0])}, nil
}

// locate resolves a position to an offset in each segment, by the server's rules, and counts the stored messages before
// it. It uses only reads, so that a dry run is harmless with servers of every version.
func (s *connection) locate(ctx context.Context, topic string, p client.Position) (cut client.Offsets, before uint64, _ error) {
	segments, err := collect(s.client.Segments(ctx, topic), 0)
	if err != nil {
		return nil, 0, err
	}
	named, err := namedOffsets(segments, p)
	if err != nil {
		return nil, 0, err
	}
	offsets := make([]queue.Offset, len(segments))
	ancestors := make(map[queue.SegmentID]bool)
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(concurrentReads)
	for i, seg := range slices.Backward(segments) {
		offset, isNamed := named[seg.ID]
		switch {
		case isNamed:
			offsets[i] = offset
		case ancestors[seg.ID] || p.Word == client.Latest:
			offsets[i] = seg.NextOffset
		case p.Time != 0 && seg.FirstOffset < seg.NextOffset:
			g.Go(func() (err error) {
				offsets[i], err = s.offsetAt(ctx, topic, seg, p.Time)
				return err
			})
		}
		if isNamed || ancestors[seg.ID] {
			for _, id := range seg.Predecessors {
				ancestors[id] = true
			}
		}
	}
	if err := g.Wait(); err != nil {
		return nil, 0, err
	}
	cut = make(client.Offsets, len(segments))
	for i, seg := range segments {
		cut[seg.ID] = max(offsets[i], seg.FirstOffset)
		before += uint64(cut[seg.ID] - seg.FirstOffset)
	}
	return cut, before, nil
}

// namedOffsets validates and returns the offsets that a position gives explicitly.
func namedOffsets(segments []*client.Segment, p client.Position) (client.Offsets, error) {
	named := p.Cut
	switch {
	case p.Message.Segment != "":
		named = client.Offsets{p.Message.Segment: p.Message.Offset}
	case p.Offset != nil && len(segments) != 1:
		return nil, exit.Usagef("the topic has had several segments, so an offset is ambiguous; use a message id or a cut")
	case p.Offset != nil:
		named = client.Offsets{segments[0].ID: *p.Offset}
	}
	for id, offset := range named {
		if !slices.ContainsFunc(segments, func(seg *client.Segment) bool { return seg.ID == id && offset <= seg.NextOffset }) {
			return nil, exit.Usagef("the topic has no offset %d in segment %s", offset, id)
		}
	}
	return named, nil
}

// offsetAt returns the offset of a segment's first readable message at or after a time, or else the segment's end.
func (s *connection) offsetAt(ctx context.Context, topic string, seg *client.Segment, at wire.Time) (queue.Offset, error) {
	o := client.PeekOptions{Segment: seg.ID, From: at.Millis().Time(), Limit: 1, BodyBytes: client.Of(0)}
	first, err := collect(s.client.PeekAll(ctx, topic, o), 1)
	if len(first) == 0 {
		return seg.NextOffset, err
	}
	return first[0].ID.Offset, nil
}
