package rest

import (
	"cmp"
	"net/http"
	"strconv"

	"github.com/spillway-mq/spillway/internal/features/history"
	"github.com/spillway-mq/spillway/internal/features/readers"
	"github.com/spillway-mq/spillway/internal/lib/amount"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func (s *server) joinGroup(c *requestContext, in *wire.JoinRequest) error {
	if err := queue.ValidateSubscriptionName("member", in.Member); err != nil {
		return err
	}
	a, err := s.sys.Readers.Join(c.Context(), readers.JoinRequest{
		Topic: c.topic, Group: c.group, Member: in.Member, Start: startOf(deref(in.Start)),
		Lease: amount.FromSeconds(*cmp.Or(in.Lease, new(queue.DefaultReaderLease.Seconds()))),
	})
	if err != nil {
		return err
	}
	return s.writeAssignment(c, &a)
}

func (s *server) heartbeat(c *requestContext, in *wire.HeartbeatRequest) error {
	r, err := reportOf(c, &wire.CheckpointRequest{TopicID: in.TopicID, Member: in.Member, Epoch: in.Epoch, Positions: in.Positions})
	if err != nil {
		return err
	}
	if r.Release, err = checkpointsOf("release", in.Release, &r); err != nil {
		return err
	}
	r.History = history.Token(in.History)
	r.Expired = make(map[string]meta.Version, len(in.Expired))
	for member, text := range in.Expired {
		beat, err := strconv.ParseUint(text, 16, 64)
		if err != nil {
			return queue.Invalid("expired", nil, "has a value that is not a member's heartbeat")
		}
		r.Expired[member] = meta.Version(beat)
	}
	a, err := s.sys.Readers.Heartbeat(c.Context(), r)
	if err != nil {
		return err
	}
	return s.writeAssignment(c, &a)
}

func (s *server) checkpoint(c *requestContext, in *wire.CheckpointRequest) error {
	r, err := reportOf(c, in)
	if err != nil {
		return err
	}
	return c.noContent(s.sys.Readers.Checkpoint(c.Context(), r))
}

func (s *server) leaveGroup(c *requestContext, in *wire.CheckpointRequest) error {
	r, err := reportOf(c, in)
	if err != nil {
		return err
	}
	return c.noContent(s.sys.Readers.Leave(c.Context(), r))
}

func reportOf(c *requestContext, in *wire.CheckpointRequest) (readers.Report, error) {
	if in.Epoch == 0 {
		return readers.Report{}, queue.Invalid("epoch", nil, "is required")
	}
	r := readers.Report{
		Topic: readers.Topic{Name: c.topic, ID: in.TopicID}, Group: c.group, Member: in.Member, Epoch: in.Epoch,
		DroppedBefore: make(map[queue.SegmentID]queue.Offset), Histories: make(readers.Histories),
	}
	positions, err := checkpointsOf("positions", in.Positions, &r)
	r.Positions = positions
	return r, err
}

// checkpointsOf converts checkpoints, and adds what they report to r.DroppedBefore and r.Histories.
func checkpointsOf(field string, in []wire.Checkpoint, r *readers.Report) ([]record.SegmentLease, error) {
	out := make([]record.SegmentLease, len(in))
	for i, at := range in {
		if !queue.ValidID(string(at.Segment)) || at.Epoch == 0 || at.Offset > queue.MaxOffset {
			return nil, queue.Invalid(field+"["+strconv.Itoa(i)+"]", nil, "must have a segment id, the epoch of its lease and an offset")
		}
		out[i] = record.SegmentLease{Segment: at.Segment, Epoch: at.Epoch, Offset: at.Offset}
		r.DroppedBefore[at.Segment] = max(r.DroppedBefore[at.Segment], at.DroppedBefore)
		if other, repeated := r.Histories[at.Segment]; repeated && string(other) != at.History {
			return nil, queue.Invalid(field+"["+strconv.Itoa(i)+"].history", nil, "differs from that of another checkpoint of the segment")
		}
		r.Histories[at.Segment] = history.Token(at.History)
	}
	return out, nil
}

func (s *server) writeAssignment(c *requestContext, a *readers.Assignment) error {
	return s.writeJSON(c.w, http.StatusOK, wire.Assignment{
		TopicID: a.Topic, Epoch: a.Epoch, Segments: grants(a.Segments), Share: a.Share, Members: groupMembers(a.Members), Sealed: a.Sealed,
		History: string(a.History),
	})
}

func grants(in []readers.Grant) []wire.SegmentGrant {
	out := make([]wire.SegmentGrant, len(in))
	for i, g := range in {
		out[i] = wire.SegmentGrant{Segment: g.Segment, Epoch: g.Epoch, Offset: g.Offset, Closed: g.Closed, History: string(g.History)}
	}
	return out
}

func groupMembers(in []*readers.Member) []wire.GroupMember {
	out := make([]wire.GroupMember, len(in))
	for i, m := range in {
		out[i] = wire.GroupMember{
			Member: m.ID, Beat: strconv.FormatUint(uint64(m.Beat), 16),
			Lease: m.TTL.Seconds(), SeenAt: wire.Time(m.Seen), Segments: len(m.Leases),
		}
	}
	return out
}

func (s *server) getGroup(c *requestContext) error {
	st, err := s.sys.Readers.Status(c.Context(), c.topic, c.group)
	if err != nil {
		return err
	}
	return s.writeJSON(c.w, http.StatusOK, groupOf(c, &st))
}

func groupOf(c *requestContext, st *readers.Status) wire.ReaderGroup {
	out := wire.ReaderGroup{
		Name: c.group, Topic: c.topic, CreatedAt: wire.Time(st.Created), Members: groupMembers(st.Members),
		Segments: make([]wire.GroupSegment, len(st.Segments)), Partial: st.Partial, Sealed: len(st.Segments) == 0,
		DroppedUnread: st.DroppedUnread, RemovedSegments: st.RemovedSegments,
	}
	for i, m := range st.Members {
		out.Members[i].Expired = m.Seen.Add(m.TTL) < st.Now
	}
	if st.MaxLatency != 0 {
		out.MaxLatency = new(st.MaxLatency.Seconds())
	}
	for i, seg := range st.Segments {
		out.Segments[i] = wire.GroupSegment(seg)
		out.Lag += uint64(seg.End - seg.Offset)
	}
	return out
}

func (s *server) listGroups(c *requestContext) error {
	page, next, err := s.sys.Readers.List(c.Context(), c.topic, c.cursor, c.limit)
	if err != nil {
		return err
	}
	out := wire.ReaderGroupList{Groups: make([]wire.ReaderGroupEntry, len(page)), NextCursor: encodeCursor(next)}
	for i, g := range page {
		out.Groups[i] = wire.ReaderGroupEntry{Name: g.Name, CreatedAt: wire.Time(g.Created)}
	}
	return s.writeJSON(c.w, http.StatusOK, out)
}

func (s *server) updateGroup(c *requestContext, in *wire.ReaderGroupPatch) error {
	if in.MaxLatency == nil {
		return s.getGroup(c)
	}
	AddAuditDetails(c.w, "max_latency", *in.MaxLatency)
	if err := s.sys.Readers.SetMaxLatency(c.Context(), c.topic, c.group, *in.MaxLatency); err != nil {
		return err
	}
	return s.writeChangedGroup(c, nil)
}

func (s *server) deleteGroup(c *requestContext) error {
	return c.noContent(s.sys.Readers.Delete(c.Context(), c.topic, c.group))
}

func (s *server) dismissGroupProblem(c *requestContext, in *wire.GroupDismissRequest) error {
	AddAuditDetails(c.w, "problem", in.Code)
	dismissed, err := s.sys.Diagnose.DismissGroupProblem(c.Context(), c.topic, c.group, in.Code)
	if err != nil {
		return err
	}
	return s.writeChangedGroup(c, &dismissed)
}

// writeChangedGroup responds to a request that has changed a group. dismissed is nil unless that is a dismissal.
func (s *server) writeChangedGroup(c *requestContext, dismissed *bool) error {
	if m, err := s.sys.Catalog.Open(c.Context(), c.topic); err == nil {
		s.sys.Overview.TopicChanged(m.ID()) // the monitor does not listen to the writes of groups, which are frequent
	}
	st, err := s.sys.Readers.Status(c.Context(), c.topic, c.group)
	if err != nil {
		return queue.Unsure(err, true)
	}
	out := groupOf(c, &st)
	out.Dismissed = dismissed
	return s.writeJSON(c.w, http.StatusOK, out)
}

func (s *server) follow(c *requestContext, in *wire.FollowRequest) error {
	switch {
	case in.Cursor != "" && in.Start != nil:
		return queue.Invalid("start", nil, "cannot be combined with cursor")
	case in.Cursor == "" && len(in.Finished) > 0:
		return queue.Invalid("cursor", nil, "is required with finished")
	}
	histories := make(readers.Histories, len(in.Histories))
	for id, token := range in.Histories {
		histories[id] = history.Token(token)
	}
	f, err := s.sys.Readers.Follow(c.Context(), readers.FollowRequest{
		Topic: c.topic, Start: startOf(deref(in.Start)), Cursor: in.Cursor, Finished: in.Finished, Histories: histories,
	})
	if err != nil {
		return err
	}
	return s.writeJSON(c.w, http.StatusOK, wire.FollowAnswer{
		TopicID: f.Topic, Segments: grants(f.Segments), Cursor: f.Cursor, Sealed: len(f.Segments) == 0,
	})
}

func (s *server) pollSegments(c *requestContext, in *wire.PollRequest) error {
	if len(in.Segments) == 0 {
		return queue.Invalid("segments", 1, "must not be empty")
	}
	positions := make(map[queue.SegmentID]readers.Position, len(in.Segments))
	for i, at := range in.Segments {
		if !queue.ValidID(string(at.Segment)) {
			return queue.Invalid("segments["+strconv.Itoa(i)+"].segment", nil, "is not a segment id")
		}
		positions[at.Segment] = readers.Position{Offset: at.Offset, History: history.Token(at.History)}
	}
	wait, refusal := c.w.memory.admitRead(amount.FromSeconds(in.Wait), len(positions))
	updates, err := s.sys.Readers.Poll(c.Context(), readers.Topic{Name: c.topic, ID: in.TopicID}, positions, wait)
	if err != nil {
		return err
	}
	if refusal != nil && len(updates) == 0 {
		return refusal
	}
	out := wire.PollAnswer{Segments: make([]wire.SegmentNews, len(updates))}
	for i, n := range updates {
		out.Segments[i] = wire.SegmentNews(n)
	}
	return s.writeJSON(c.w, http.StatusOK, out)
}

// checkTopicID verifies the topic_id query parameter, if present. A read resolves its topic by name, so it calls this
// both before and after reading.
func (s *server) checkTopicID(c *requestContext) error {
	if !c.query.has("topic_id") {
		return nil
	}
	return s.sys.Readers.CheckTopic(c.Context(), readers.Topic{Name: c.topic, ID: queue.TopicID(c.query.text("topic_id"))})
}
