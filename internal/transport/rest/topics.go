package rest

import (
	"cmp"
	"maps"
	"net/http"
	"slices"

	"github.com/spillway-mq/spillway/internal/admin/audit"
	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/features/delay"
	"github.com/spillway-mq/spillway/internal/monitor/diagnose"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func (s *server) createTopic(c *requestContext, in *wire.TopicPatch) error {
	if in.IfModifiedAt != 0 {
		return queue.Invalid(wire.FieldIfModifiedAt, nil, "is for PATCH only")
	}
	for name, value := range in.Attributes {
		if value == nil {
			return queue.Invalid("attributes."+name, nil, "must not be null")
		}
	}
	st, created, err := s.sys.Topics.CreateFromRequest(c.Context(), c.topic, *in)
	if err != nil {
		return err
	}
	return s.writeTopic(c, statusOf(created), st)
}

func (s *server) updateTopic(c *requestContext, in *wire.TopicPatch) error {
	st, err := s.sys.Topics.UpdateIf(c.Context(), c.topic, *in, precondition(c, topicTag))
	if err != nil {
		return err
	}
	return s.writeTopic(c, http.StatusOK, st)
}

func (s *server) getTopic(c *requestContext) error {
	st, err := s.sys.Topics.Status(c.Context(), c.topic)
	if err != nil {
		return err
	}
	return s.writeTopic(c, http.StatusOK, st)
}

func (s *server) deleteTopic(c *requestContext) error {
	remove := s.sys.Topics.Delete
	switch ifEmpty, err := c.query.flag(wire.QueryIfEmpty); {
	case err != nil:
		return err
	case ifEmpty:
		remove = s.sys.Topics.DeleteEmpty
	}
	warning := s.sys.TopicSpaceWarning(c.Context(), c.topic)
	err := remove(c.Context(), c.topic)
	if err == nil {
		AddWarning(c.w, warning)
	}
	return c.noContent(err)
}

func (s *server) listTopics(c *requestContext) error {
	page, next, err := s.visibleTopics(c)
	if err != nil {
		return err
	}
	out := wire.TopicList{Topics: make([]wire.TopicEntry, len(page)), NextCursor: encodeCursor(next)}
	for i, t := range page {
		out.Topics[i] = entryOf(t, c.visible())
	}
	return s.writeJSON(c.w, http.StatusOK, out)
}

func entryOf(n *record.Name, scope record.Scope) wire.TopicEntry {
	out := wire.TopicEntry{Name: n.Name, ID: n.Topic, CreatedAt: wire.Time(n.Created), Forked: n.Forked}
	switch {
	case n.IsLink():
		out.ID, out.Link = n.Target, &wire.LinkMark{Name: n.Name, Target: scope.Redact(n.Link)}
	case n.Sealed:
		out.State = wire.TopicSealed
	default:
		out.State = wire.TopicOpen
	}
	return out
}

func (s *server) writeTopic(c *requestContext, status int, st topics.Status) error {
	delayed, more, err := s.delayedCount(c, st)
	if err != nil {
		return err
	}
	usage, err := s.sys.Quota.Usage(c.Context(), st.Map)
	if err != nil {
		return afterChange(c, err)
	}
	part, err := s.sys.JobQueues.PartOf(c.Context(), st.Map)
	if err != nil && !queue.Is(err, queue.KindCorrupt) { // damage to the queue must not hide its companion
		return afterChange(c, err)
	}
	t := st.Topic
	out := wire.Topic{
		Name: st.Name, ID: t.ID, State: string(t.State), CreatedAt: wire.Time(t.Created),
		ModifiedAt: wire.Time(t.Modified), Config: topics.ExportConfig(new(st.ShownConfig())), SNSTopic: t.Config.SNS != nil,
		Scaling: wire.Policy{
			MinSegments: st.Policy.Min, MaxSegments: st.Policy.Max,
			TargetMessagesPerSecond: st.Policy.Messages, TargetBytesPerSecond: st.Policy.Bytes,
		},
		Segments:  wire.SegmentCounts{Open: len(st.Open), Sealed: len(st.Segments) - len(st.Open) + st.Archived},
		Messages:  wire.MessageCounts{Stored: st.Messages, Delayed: uint64(delayed), DelayedMore: more, Bytes: st.Bytes},
		Unbounded: st.Unbounded(), Dropped: dropped(st.Retained), Paused: t.Paused,
		Lost: lost(st.Lost), MovingPayloads: st.MovingPayloads, BacklogBytes: usage.Bytes,
		Notices: diagnose.Notices(t, st.Subscriptions[record.SQSSubscription]), JobQueue: part,
	}
	if err := s.addDetails(c, st, &out); err != nil {
		return err
	}
	c.hideNames(&out)
	c.w.Header().Set(wire.HeaderETag, topicTag(t))
	if c.Method == http.MethodGet {
		if out.Segments.Hot, err = s.sys.Scale.Hot(c.Context(), t.ID); err != nil {
			return err
		}
	}
	return s.writeJSON(c.w, status, out)
}

// dropped lists what retention has dropped, sorted by reason.
func dropped(r *record.Retained) (out []wire.Dropped) {
	if r == nil {
		return nil
	}
	for _, reason := range slices.Sorted(maps.Keys(r.Dropped)) {
		d := r.Dropped[reason]
		out = append(out, wire.Dropped{Reason: string(reason), Messages: d.Messages, Bytes: d.Bytes, LastAt: wire.Time(d.Last)})
	}
	return out
}

// lost lists the lost messages, sorted by segment ID. It returns nil if there are none.
func lost(loss topics.Loss) *wire.Lost {
	if len(loss.Segments) == 0 {
		return nil
	}
	out := &wire.Lost{More: loss.More}
	out.Messages, out.Bytes = loss.Total()
	for _, id := range slices.Sorted(maps.Keys(loss.Segments)) {
		l := loss.Segments[id]
		first, last := queue.MessageID{Segment: id, Offset: l.First}, queue.MessageID{Segment: id, Offset: l.Next - 1}
		out.Ranges = append(out.Ranges, wire.LostRange{First: first.String(), Last: last.String(), Messages: l.Messages})
	}
	return out
}

// delayedCount counts a topic's delayed messages up to delay.MaxCounted, and reports whether there are more. It makes
// no store call if the topic never had any.
func (s *server) delayedCount(c *requestContext, st topics.Status) (n int, more bool, err error) {
	n, more, err = s.sys.Delay.Count(c.Context(), st.Name, delay.MaxCounted)
	if queue.Is(err, queue.KindNotFound) {
		return 0, false, nil // the topic was deleted in the meantime
	}
	return n, more, afterChange(c, err)
}

func deref[T any](p *T) T {
	if p == nil {
		var zero T
		return zero
	}
	return *p
}

// orEmpty replaces nil with an empty slice, which JSON renders as [].
func orEmpty[T any](list []T) []T {
	if list == nil {
		return []T{}
	}
	return list
}

func (s *server) sealTopic(c *requestContext, in *wire.SealRequest) error {
	deadLetter := deref(in.Delayed) == wire.DelayedDeadLetter
	if in.Delayed != nil && !deadLetter && *in.Delayed != wire.DelayedKeep {
		return queue.Invalid("delayed", nil, "must be %s or %s", wire.DelayedKeep, wire.DelayedDeadLetter)
	}
	AddAuditDetails(c.w, "delayed", cmp.Or(deref(in.Delayed), wire.DelayedKeep))
	st, err := s.sys.Delay.Seal(c.Context(), c.topic, deadLetter)
	if err != nil {
		return err
	}
	s.sys.Completion.OnSealed(c.Context(), st.Map)
	return s.writeTopic(c, http.StatusOK, st)
}

func (s *server) truncateTopic(c *requestContext, in *wire.TruncateRequest) error {
	if in.Before == nil {
		return queue.Invalid("before", nil, "is required")
	}
	warning := s.sys.TopicSpaceWarning(c.Context(), c.topic)
	AddAuditDetails(c.w, "before", audit.Text(in.Before))
	st, err := s.sys.Topics.Truncate(c.Context(), c.topic, startOf(*in.Before))
	if err != nil {
		return err
	}
	AddWarning(c.w, warning)
	return s.writeTopic(c, http.StatusOK, st)
}

func (s *server) renameTopic(c *requestContext, in *wire.RenameRequest) error {
	if err := queue.ValidateTopicName("to", in.To); err != nil {
		return err
	}
	c.newName = in.To
	AddAuditDetails(c.w, "to", in.To)
	st, err := s.sys.Topics.Rename(c.Context(), c.topic, in.To, in.LeaveLink)
	if err != nil {
		return err
	}
	return s.writeTopic(c, http.StatusOK, st)
}

func (s *server) forkTopic(c *requestContext, in *wire.ForkRequest) error {
	if err := queue.ValidateTopicName("to", in.To); err != nil {
		return err
	}
	c.newName = in.To
	at := topics.Start{Kind: topics.StartLatest}
	if in.At != nil {
		at = startOf(*in.At)
	}
	AddAuditDetails(c.w, "to", in.To, "at", audit.Text(cmp.Or(in.At, &wire.Position{Word: wire.Latest})))
	st, created, err := s.sys.Topics.Fork(c.Context(), c.topic, in.To, at)
	if err != nil {
		return err
	}
	return s.writeTopic(c, statusOf(created), st)
}

func (s *server) fenceTopic(c *requestContext, in *wire.FenceRequest) error {
	if in.Token == nil {
		return queue.Invalid("token", nil, "is required; an empty one lifts the fence")
	}
	epoch, err := s.sys.Topics.Fence(c.Context(), c.topic, *in.Token, in.If)
	if err != nil {
		return err
	}
	return s.writeJSON(c.w, http.StatusOK, wire.Fence{Epoch: epoch, Active: *in.Token != ""})
}

func (s *server) setLink(c *requestContext, in *wire.LinkRequest) error {
	if err := queue.ValidateTopicName("target", in.Target); err != nil {
		return err
	}
	link, created, err := s.sys.Topics.Link(c.Context(), c.link, in.Target)
	if err != nil {
		return err
	}
	return s.writeJSON(c.w, statusOf(created), linkOf(c, link))
}

func (s *server) getLink(c *requestContext) error {
	link, err := s.sys.Topics.ReadLink(c.Context(), c.link)
	if err != nil {
		return err
	}
	return s.writeJSON(c.w, http.StatusOK, linkOf(c, link))
}

func (s *server) deleteLink(c *requestContext) error {
	return c.noContent(s.sys.Topics.Unlink(c.Context(), c.link))
}

func linkOf(c *requestContext, l topics.Link) wire.Link {
	return wire.Link{
		Name: l.Name, Target: c.visible().Redact(l.Target), TopicID: l.Topic,
		Dangling: l.Topic == "", Suspended: l.Suspended, CreatedAt: wire.Time(l.Created),
	}
}

// addDetails adds links, forks, the fence and retention holds to the status of a topic.
func (s *server) addDetails(c *requestContext, st topics.Status, out *wire.Topic) error {
	d, err := s.sys.Topics.Details(c.Context(), st)
	if err != nil {
		return afterChange(c, err)
	}
	out.Links, out.Start, out.OldestAt, out.NewestAt = st.Topic.Links, d.Start, wire.Time(d.Oldest), wire.Time(d.Newest)
	out.PendingRetention = topics.ExportLimits(st.Topic.PendingRetention())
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

// noFields is the body of a request without arguments. It is still decoded, so that a purge with a filter is rejected
// and does not purge everything.
type noFields struct{}

func pauseTopic(paused bool) func(*server, *requestContext, *noFields) error {
	return func(s *server, c *requestContext, _ *noFields) error {
		st, err := s.sys.Topics.Pause(c.Context(), c.topic, paused)
		if err != nil {
			return err
		}
		return s.writeTopic(c, http.StatusOK, st)
	}
}

func (s *server) purgeTopic(c *requestContext, _ *noFields) error {
	warning := s.sys.TopicSpaceWarning(c.Context(), c.topic)
	n, more, err := s.sys.Delay.Purge(c.Context(), c.topic)
	if err != nil {
		return err
	}
	AddWarning(c.w, warning)
	AddPurgedCount(c.w, n, more)
	return s.writeJSON(c.w, http.StatusOK, wire.PurgeAnswer{Purged: n, More: more})
}

// listDeadLetterSources searches one page of the topics that the client may see, so that neither the entries nor the
// cursor reveal a name outside the token's prefixes.
func (s *server) listDeadLetterSources(c *requestContext) error {
	candidates, next, err := s.visibleTopics(c)
	if err != nil {
		return err
	}
	sources, err := s.sys.Topics.DeadLetterSources(c.Context(), c.topic, candidates)
	if err != nil {
		return err
	}
	out := wire.DeadLetterSourceList{Sources: make([]wire.DeadLetterSource, len(sources)), NextCursor: encodeCursor(next)}
	for i, source := range sources {
		out.Sources[i] = wire.DeadLetterSource(source)
	}
	return s.writeJSON(c.w, http.StatusOK, out)
}
