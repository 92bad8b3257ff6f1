package rest

import (
	"log/slog"
	"net/http"
	"slices"

	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func (s *server) sealTopic(c *call, in *wire.SealRequest) error {
	deadLetter := deref(in.Delayed) == wire.DelayedDeadLetter
	if in.Delayed != nil && !deadLetter && *in.Delayed != wire.DelayedKeep {
		return queue.Invalid("delayed", nil, "must be %s or %s", wire.DelayedKeep, wire.DelayedDeadLetter)
	}
	st, err := s.Delayed.Seal(c.Context(), c.topic, deadLetter)
	if err != nil {
		return err
	}
	return s.writeTopic(c, http.StatusOK, st)
}

func (s *server) truncateTopic(c *call, in *wire.TruncateRequest) error {
	if in.Before == nil {
		return queue.Invalid("before", nil, "is required")
	}
	st, err := s.Streams.Truncate(c.Context(), c.topic, startOf(*in.Before))
	if err != nil {
		return err
	}
	return s.writeTopic(c, http.StatusOK, st)
}

func (s *server) renameTopic(c *call, in *wire.RenameRequest) error {
	if err := queue.ValidateTopicName("to", in.To); err != nil {
		return err
	}
	c.outcome, c.newName = slog.String("to", in.To), in.To
	st, err := s.Streams.Rename(c.Context(), c.topic, in.To, in.LeaveLink)
	if err != nil {
		return err
	}
	return s.writeTopic(c, http.StatusOK, st)
}

func (s *server) forkTopic(c *call, in *wire.ForkRequest) error {
	if err := queue.ValidateTopicName("to", in.To); err != nil {
		return err
	}
	c.newName = in.To
	at := topics.Start{Kind: topics.StartLatest}
	if in.At != nil {
		at = startOf(*in.At)
	}
	st, created, err := s.Streams.Fork(c.Context(), c.topic, in.To, at)
	if err != nil {
		return err
	}
	return s.writeTopic(c, statusOf(created), st)
}

func (s *server) fenceTopic(c *call, in *wire.FenceRequest) error {
	if in.Token == nil {
		return queue.Invalid("token", nil, "is required; an empty one lifts the fence")
	}
	epoch, err := s.Streams.Fence(c.Context(), c.topic, *in.Token, in.If)
	if err != nil {
		return err
	}
	return s.writeJSON(c.w, http.StatusOK, wire.Fence{Epoch: epoch, Active: *in.Token != ""})
}

func (s *server) setLink(c *call, in *wire.LinkRequest) error {
	if err := queue.ValidateTopicName("target", in.Target); err != nil {
		return err
	}
	link, created, err := s.Streams.Link(c.Context(), c.link, in.Target)
	if err != nil {
		return err
	}
	return s.writeJSON(c.w, statusOf(created), linkOf(c, link))
}

func (s *server) getLink(c *call) error {
	link, err := s.Streams.ReadLink(c.Context(), c.link)
	if err != nil {
		return err
	}
	return s.writeJSON(c.w, http.StatusOK, linkOf(c, link))
}

func (s *server) deleteLink(c *call) error {
	return c.noContent(s.Streams.Unlink(c.Context(), c.link))
}

func linkOf(c *call, l topics.Link) wire.Link {
	return wire.Link{Name: l.Name, Target: c.scope().Redact(l.Target), TopicID: l.Topic, Dangling: l.Topic == "", Suspended: l.Suspended, CreatedAt: wire.Time(l.Created)}
}

// addDetails completes the status of a topic.
func (s *server) addDetails(c *call, st topics.Status, out *wire.Topic) error {
	d, err := s.Topics.Details(c.Context(), st)
	if err != nil {
		return afterwards(c, err)
	}
	out.Links, out.Start, out.OldestAt, out.NewestAt = st.Topic.Links, d.Start, wire.Time(d.Oldest), wire.Time(d.Newest)
	if st.Via != "" {
		out.Link = &wire.LinkMark{Name: st.Via, Target: st.Name}
	}
	if p := d.Parent; p.ID != "" {
		out.Fork = &wire.Fork{Parent: p.Name, ParentID: p.ID, ParentDeleted: p.Deleted, Cut: d.Cut}
	}
	if t := st.Topic; t.FenceEpoch > 0 {
		out.Fence = &wire.Fence{Epoch: t.FenceEpoch, Active: t.Fenced()}
	}
	if out.Unbounded && st.Messages > 0 {
		out.HeldBy = append(out.HeldBy, wire.Hold{Reason: wire.HoldNoRetention})
	}
	for _, fork := range d.Forks {
		reason := wire.HoldDeletedFork
		if !fork.Deleted {
			reason, out.Forks = wire.HoldFork, append(out.Forks, fork.Name)
		}
		out.HeldBy = append(out.HeldBy, wire.Hold{Reason: reason, Name: fork.Name})
	}
	slices.Sort(out.Forks)
	for _, name := range d.Awaited {
		out.HeldBy = append(out.HeldBy, wire.Hold{Reason: wire.HoldSubscription, Name: name})
	}
	return nil
}
