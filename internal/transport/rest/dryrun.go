package rest

import (
	"context"
	"net/http"
	"slices"

	"github.com/spillway-mq/spillway/internal/admin/backlog"
	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/compact"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func (s *server) dryRunTopic(c *requestContext, in *wire.TopicChange) error {
	out, err := s.topicEffect(c.Context(), c.topic, in)
	if err != nil {
		return err
	}
	if !c.token().has(c.topic, RightConsume, RightRead, RightMonitor, RightOperate) {
		out.Unread, out.Unfinished = nil, false // a producer may see the size of a topic, but not the progress of its consumers
	}
	return s.writeJSON(c.w, http.StatusOK, out)
}

func (s *server) topicEffect(ctx context.Context, topic string, in *wire.TopicChange) (wire.TopicEffect, error) {
	switch {
	case !exactlyOne(in.Purge, in.Truncate != nil, in.Update != nil):
		return wire.TopicEffect{}, queue.Invalid("request", nil, "must have exactly one of purge, truncate and update")
	case in.Purge:
		stored, delayed, more, err := s.sys.Delay.DryRunPurge(ctx, topic)
		return wire.TopicEffect{Stored: stored.Messages, Bytes: stored.Bytes, Delayed: uint64(delayed), More: more}, err
	case in.Update != nil:
		return s.updateEffect(ctx, topic, in.Update)
	case in.Truncate.Before == nil:
		return wire.TopicEffect{}, queue.Invalid("before", nil, "is required")
	}
	stored, err := s.sys.Topics.DryRunTruncate(ctx, topic, startOf(*in.Truncate.Before))
	return wire.TopicEffect{Stored: stored.Messages, Bytes: stored.Bytes}, err
}

func (s *server) updateEffect(ctx context.Context, topic string, patch *wire.TopicPatch) (wire.TopicEffect, error) {
	m, updated, err := s.sys.Topics.DryRunUpdate(ctx, topic, patch)
	if err != nil {
		return wire.TopicEffect{}, err
	}
	loss, err := s.sys.Compact.DryRunRetention(ctx, m.Topic, updated.Config.Retention)
	if err != nil {
		return wire.TopicEffect{}, err
	}
	if !compact.CompactsMore(&m.Topic.Config, &updated.Config) {
		return wire.TopicEffect{Stored: loss.Messages, Bytes: loss.Bytes, More: loss.More, Unread: loss.Unread, Unfinished: loss.Unfinished}, nil
	}
	// An exact count would have to read every key.
	st, err := s.sys.Topics.Status(ctx, topic)
	return wire.TopicEffect{Stored: st.Messages, Bytes: st.Bytes, Compacts: true, Unread: loss.Unread, Unfinished: loss.Unfinished}, err
}

func (s *server) dryRunSubscription(c *requestContext, in *wire.SubscriptionChange) error {
	var to topics.Start
	switch {
	case !exactlyOne(in.Purge, in.Seek != nil):
		return queue.Invalid("request", nil, "must have exactly one of purge and seek")
	case in.Purge:
		to.Kind = topics.StartLatest
	case in.Seek.To == nil:
		return queue.Invalid("to", nil, "is required")
	default:
		to = startOf(*in.Seek.To)
	}
	m, moved, err := s.sys.Topics.DryRunSeek(c.Context(), c.topic, c.subscription, to)
	if err != nil {
		return renameField(err, "start", "to")
	}
	if in.Seek != nil { // unfinished messages are no error here, because the answer counts them
		if err := s.sys.Topics.CheckClaimsFit(c.Context(), m, moved); err != nil {
			return err
		}
	}
	skipped, err := s.sys.Backlog.SkippedBy(c.Context(), m, moved)
	if err != nil {
		return err
	}
	after, err := s.sys.Backlog.StatusOf(c.Context(), m, moved, backlog.StatusReads)
	if err != nil {
		return err
	}
	if in.Seek != nil { // the messages in flight keep their claims
		now, err := s.sys.Backlog.StatusOf(c.Context(), m, m.Subscriptions[moved.Name], backlog.StatusReads)
		if err != nil {
			return err
		}
		after.Ready -= min(after.Ready, now.InFlight-min(now.InFlight, skipped.InFlight))
	}
	if after.Ready > 0 && !after.UpperBound {
		if after.UpperBound, err = s.sys.JobQueues.MayHaveRetried(c.Context(), m, m.Subscriptions[moved.Name]); err != nil {
			return err
		}
	}
	out := wire.SubscriptionEffect{
		Skipped: skipped.Ready + skipped.InFlight + skipped.Delayed, InFlight: skipped.InFlight, Delayed: skipped.Delayed,
		Remaining: after.Ready, UpperBound: skipped.UpperBound || after.UpperBound,
	}
	if in.Purge && c.subscription == record.SQSSubscription {
		if err := s.addQueuePurge(c, &out); err != nil {
			return err
		}
	}
	return s.writeJSON(c.w, http.StatusOK, out)
}

func (s *server) dryRunRedrive(c *requestContext) error {
	cfg, upTo, err := s.readRedriveConfig(c, true)
	if err != nil {
		return err
	}
	r, err := s.sys.Redrive.DryRun(c.Context(), c.topic, cfg, upTo, c.cursor)
	if err != nil {
		return err
	}
	return s.writeJSON(c.w, http.StatusOK, wire.RedriveEffect{
		Messages: r.Moved, Unmatched: r.Unmatched, Skipped: r.Skipped, Reason: c.redactRedrive(r.Redrive).Reason,
		NextCursor: encodeCursor(r.Next), UpTo: r.UpTo,
	})
}

func exactlyOne(conditions ...bool) bool {
	first := slices.Index(conditions, true)
	return first >= 0 && !slices.Contains(conditions[first+1:], true)
}
