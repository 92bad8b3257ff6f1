package rest

import (
	"cmp"
	"maps"
	"net/http"
	"slices"

	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// createTopic treats the configuration of a new topic as a patch of the defaults.
func (s *server) createTopic(c *call, in *wire.TopicPatch) error {
	if in.IfModifiedAt != 0 {
		return queue.Invalid(wire.FieldIfModifiedAt, nil, "is for PATCH only")
	}
	for name, value := range in.Attributes {
		if value == nil {
			return queue.Invalid("attributes."+name, nil, "must not be null")
		}
	}
	config, err := topics.PatchConfig(topics.Defaults(), *in)
	if err != nil {
		return err
	}
	if in.Retention != nil && config.Retention == (topics.Retention{}) {
		config.Retention.Age = topics.KeepAll
	}
	st, created, err := s.Topics.Create(c.Context(), c.topic, config)
	if err != nil {
		return err
	}
	return s.writeTopic(c, statusOf(created), st)
}

// ValidateTopic returns an Invalid error for settings that a new topic cannot have.
func ValidateTopic(in *wire.TopicPatch) error {
	_, err := topics.PatchConfig(topics.Defaults(), *in)
	return err
}

func (s *server) updateTopic(c *call, in *wire.TopicPatch) error {
	st, err := s.Topics.UpdateIf(c.Context(), c.topic, *in, precondition(c, topicTag))
	if err != nil {
		return err
	}
	return s.writeTopic(c, http.StatusOK, st)
}

func (s *server) getTopic(c *call) error {
	st, err := s.Topics.Status(c.Context(), c.topic)
	if err != nil {
		return err
	}
	return s.writeTopic(c, http.StatusOK, st)
}

func (s *server) deleteTopic(c *call) error {
	switch ifEmpty, err := c.query.flag(wire.QueryIfEmpty); {
	case err != nil:
		return err
	case ifEmpty:
		return c.noContent(s.Queues.DeleteEmpty(c.Context(), c.topic))
	}
	return c.noContent(s.Topics.Delete(c.Context(), c.topic))
}

func (s *server) listTopics(c *call) error {
	page, next, err := s.visibleTopics(c)
	if err != nil {
		return err
	}
	out := wire.TopicList{Topics: make([]wire.TopicEntry, len(page)), NextCursor: opaque(next)}
	for i, t := range page {
		out.Topics[i] = entryOf(t, c.scope())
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

func (s *server) writeTopic(c *call, status int, st topics.Status) error {
	delayed, more, err := s.delayedCount(c, st)
	if err != nil {
		return err
	}
	t := st.Topic
	out := wire.Topic{
		Name: st.Name, ID: t.ID, State: string(t.State), CreatedAt: wire.Time(t.Created),
		ModifiedAt: wire.Time(t.Modified), Config: topicConfig(&t.Config),
		Scaling: wire.Policy{
			MinSegments: st.Policy.Min, MaxSegments: st.Policy.Max,
			TargetMessagesPerSecond: st.Policy.Messages, TargetBytesPerSecond: st.Policy.Bytes,
		},
		Segments:  wire.SegmentCounts{Open: len(st.Open), Sealed: len(st.Segments) - len(st.Open) + st.Archived},
		Messages:  wire.MessageCounts{Stored: st.Messages, Ready: st.Messages, Delayed: uint64(delayed), DelayedMore: more, Bytes: st.Bytes},
		Unbounded: st.Unbounded(), Dropped: dropped(st.Retained), Paused: t.Paused,
		Lost: lost(st.Lost), MovingPayloads: st.MovingPayloads,
	}
	if err := s.addDetails(c, st, &out); err != nil {
		return err
	}
	c.hideNames(&out)
	c.w.Header().Set(wire.HeaderETag, topicTag(t))
	if c.Method == http.MethodGet {
		if out.Segments.Hot, err = s.Scale.Hot(c.Context(), t.ID); err != nil {
			return err
		}
	}
	return s.writeJSON(c.w, status, out)
}

// dropped lists what retention has dropped, in the order of the reasons' names.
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

// lost lists the lost messages in the order of their segments' IDs; nil if there are none.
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

// maxCounted bounds how many delayed messages a status counts, because each is read from the index.
const maxCounted = 10_000

// delayedCount counts a topic's delayed messages up to maxCounted; more says that there are more. It costs no store call if
// the topic never had any.
func (s *server) delayedCount(c *call, st topics.Status) (n int, more bool, err error) {
	n, more, err = s.Delayed.Count(c.Context(), st.Name, maxCounted)
	if queue.Is(err, queue.KindNotFound) {
		return 0, false, nil // deleted since
	}
	return n, more, afterwards(c, err)
}

func topicConfig(c *topics.Config) wire.TopicConfig {
	var delays *string
	if c.Delays != "" || c.DefaultDelay == 0 {
		delays = wire.Of(cmp.Or(c.Delays, wire.DelaysIgnored))
	}
	return wire.TopicConfig{
		Delays: delays, DefaultDelay: wire.Of(c.DefaultDelay.Seconds()), MaxDelay: wire.Of(c.MaxDelay.Seconds()),
		DefaultTTL: wire.Of(c.DefaultTTL.Seconds()), MaxMessageBytes: wire.Of(c.MaxMessageBytes),
		PartitionKey: wire.Of(c.PartitionKey),
		Scaling: &wire.Scaling{
			MinSegments: wire.Of(c.MinSegments), MaxSegments: wire.Of(c.MaxSegments),
			TargetMessagesPerSecond: wire.Of(c.TargetMessages), TargetBytesPerSecond: wire.Of(c.TargetBytes),
		},
		Attributes: c.Attributes, DedupWindow: wire.Of(c.DedupWindow.Seconds()),
		Retention: &wire.Retention{
			Age: wire.Of(c.Retention.Age.Seconds()), Bytes: wire.Of(c.Retention.Bytes), Consumed: wire.Of(c.Retention.Consumed.Seconds()),
		},
		Files: wire.Of(cmp.Or(c.Files, wire.FilesNone)), Compaction: wire.Of(cmp.Or(c.Compaction, wire.CompactionNone)),
		TombstoneGrace: wire.Of(c.TombstoneGrace.Seconds()), CompactUnread: wire.Of(c.CompactUnread),
	}
}

func deref[T any](p *T) T {
	if p == nil {
		var zero T
		return zero
	}
	return *p
}

// noNil replaces nil by an empty list, which JSON renders as [].
func noNil[T any](list []T) []T {
	if list == nil {
		return []T{}
	}
	return list
}
