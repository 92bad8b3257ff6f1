package topiccmd

import (
	"context"
	"fmt"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/render"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/exit"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/units"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func purgeLoss(ctx context.Context, s *app.Connection, args []string) (app.Loss, error) {
	if len(args) == 1 {
		return topicLoss(ctx, s, "permanently purge", args[0])
	}
	return subscriptionLoss(ctx, s, "purge", args[0], args[1])
}

// topicLoss counts all messages of a topic. verb says what happens to the topic.
func topicLoss(ctx context.Context, s *app.Connection, verb, topic string) (app.Loss, error) {
	t, err := directTopic(ctx, s, topic)
	if err != nil {
		return app.Loss{}, err
	}
	return app.Loss{Messages: t.Messages.Ready + t.Messages.Delayed, Effect: verb + " topic " + contentsOf(ctx, s, topic, t).text()}, nil
}

// directTopic reads a topic. It rejects a link, as the server does for a purge, a truncation and a deletion.
func directTopic(ctx context.Context, s *app.Connection, name string) (*client.Topic, error) {
	t, err := s.Client.GetTopic(ctx, name)
	if err == nil && t.Link != nil {
		return nil, exit.Usagef("%s is a link; specify the topic's own name", name)
	}
	return t, err
}

// subscriptionLoss counts the unfinished messages of a subscription. verb says what happens to the subscription.
func subscriptionLoss(ctx context.Context, s *app.Connection, verb, topic, name string) (app.Loss, error) {
	st, err := statusOf(ctx, s, topic, name)
	if err != nil {
		return app.Loss{}, err
	}
	count := render.Plural(unfinishedOf(st), "unfinished message")
	if st.ReadyIsUpperBound {
		count = "up to " + count
	}
	return app.Loss{Messages: unfinishedOf(st), Effect: fmt.Sprintf("%s %s with %s", verb, render.Subject(topic, name), count)}, nil
}

func statusOf(ctx context.Context, s *app.Connection, topic, name string) (*wire.SubscriptionStatus, error) {
	sub, err := s.Client.GetSubscription(ctx, topic, name)
	if err != nil {
		return nil, err
	}
	if sub.Status == nil {
		return nil, fmt.Errorf("the server sent no status for %s", render.Subject(topic, name))
	}
	return sub.Status, nil
}

func truncationLoss(ctx context.Context, s *app.Connection, topic string, before client.Position) (app.Loss, error) {
	if _, err := directTopic(ctx, s, topic); err != nil {
		return app.Loss{}, err
	}
	_, n, err := locate(ctx, s, topic, before)
	if err != nil {
		return app.Loss{}, err
	}
	return app.Loss{Messages: n, Effect: fmt.Sprintf("permanently drop %s of topic %s, for all subscriptions", render.MessageCount(n), topic)}, nil
}

// seekLoss returns an upper bound, because a status does not say which messages above a cursor's floor are finished.
func seekLoss(ctx context.Context, s *app.Connection, topic, name string, to client.Position) (app.Loss, error) {
	if to.Message.Segment != "" { // in the other segments, a seek goes to the time of the message
		m, err := s.Client.PreviewMessage(ctx, topic, to.Message, 0)
		if err != nil {
			return app.Loss{}, err
		}
		to.Time = max(render.TimeOf(m.Created), render.TimeOf(m.Visible))
	}
	cut, _, err := locate(ctx, s, topic, to)
	if err != nil {
		return app.Loss{}, err
	}
	st, err := statusOf(ctx, s, topic, name)
	if err != nil {
		return app.Loss{}, err
	}
	var n uint64
	for _, seg := range st.Segments {
		if offset := cut[seg.Segment]; offset > seg.Floor {
			n += min(uint64(offset-seg.Floor), seg.Ready+seg.InFlight+seg.Delayed)
		}
	}
	return app.Loss{Messages: n, Effect: fmt.Sprintf("move %s and skip %s", render.Subject(topic, name), render.UpTo(n, "unfinished message"))}, nil
}

// updateLoss counts the stored messages that a stricter retention or compaction would drop.
func updateLoss(ctx context.Context, s *app.Connection, topic string, patch client.TopicPatch) (app.Loss, error) {
	t, err := s.Client.GetTopic(ctx, topic)
	if err != nil {
		return app.Loss{}, err
	}
	if err := validatePatch(t.Config, patch); err != nil {
		return app.Loss{}, err
	}
	var n uint64
	var note string
	if r := patch.Retention; r != nil {
		old := render.ValueOf(t.Config.Retention)
		for _, age := range []struct{ to, from *float64 }{{r.Age, old.Age}, {r.Consumed, old.Consumed}} {
			start := float64(render.TimeOf(time.Now())) - 1000*render.ValueOf(age.to)
			if !stricter(render.ValueOf(age.to), render.ValueOf(age.from)) || start <= 0 {
				continue
			}
			_, older, err := locate(ctx, s, topic, client.Position{Time: wire.Time(start)})
			if err != nil {
				return app.Loss{}, err
			}
			n = max(n, older)
		}
		if limit := render.ValueOf(r.Bytes); stricter(limit, render.ValueOf(old.Bytes)) && uint64(limit) < t.Messages.Bytes {
			kept := float64(t.Messages.Ready) * float64(limit) / float64(t.Messages.Bytes)
			n = max(n, t.Messages.Ready-uint64(kept))
			note = " (estimated from their mean size, to free " + units.FormatBytes(float64(t.Messages.Bytes-uint64(limit))) + ")"
		}
	}
	if compactsMore(t.Config, patch) {
		n = t.Messages.Ready
		note = " (compaction keeps only the newest of each key)"
	}
	return app.Loss{Messages: n, Effect: fmt.Sprintf("update topic %s and drop %s%s", topic, render.UpTo(n, "stored message"), note)}, nil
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
	if render.ValueOf(old.Compaction) != client.CompactionLatestPerKey {
		return render.ValueOf(patch.Compaction) == client.CompactionLatestPerKey
	}
	return render.ValueOf(patch.CompactUnread) && !render.ValueOf(old.CompactUnread)
}

// locate resolves a position to an offset in each segment, by the server's rules, and counts the stored messages before
// it. It uses only reads, so that a dry run is harmless with servers of every version.
func locate(ctx context.Context, s *app.Connection, topic string, p client.Position) (cut client.Offsets, before uint64, _ error) {
	segments, err := app.Collect(s.Client.Segments(ctx, topic), 0)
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
				offsets[i], err = offsetAt(ctx, s, topic, seg, p.Time)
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
func offsetAt(ctx context.Context, s *app.Connection, topic string, seg *client.Segment, at wire.Time) (queue.Offset, error) {
	o := client.PeekOptions{Segment: seg.ID, From: at.Millis().Time(), Limit: 1, BodyBytes: client.Of(0)}
	first, err := app.Collect(s.Client.PeekAll(ctx, topic, o), 1)
	if len(first) == 0 {
		return seg.NextOffset, err
	}
	return first[0].ID.Offset, nil
}
