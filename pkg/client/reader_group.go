package client

import (
	"context"
	"errors"
	"iter"
	"net/http"
	"slices"
	"sync/atomic"
	"time"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// The API types of reader groups. A Reader creates and joins groups.
type (
	// ReaderGroup is the status of a reader group.
	ReaderGroup = wire.ReaderGroup
	// ReaderGroupEntry is a reader group in a listing.
	ReaderGroupEntry = wire.ReaderGroupEntry
	// ReaderGroupPatch changes the settings of a reader group.
	ReaderGroupPatch = wire.ReaderGroupPatch
)

// GetReaderGroup returns a group's members, checkpoints and lag.
func (c *Client) GetReaderGroup(ctx context.Context, topic, group string) (*ReaderGroup, error) {
	out := new(ReaderGroup)
	return out, c.onGroup(ctx, topic, group, &request{op: "get reader group", method: http.MethodGet, out: out})
}

// UpdateReaderGroup changes the settings of an existing group.
func (c *Client) UpdateReaderGroup(ctx context.Context, topic, group string, patch ReaderGroupPatch) (*ReaderGroup, error) {
	out := new(ReaderGroup)
	return out, c.onGroup(ctx, topic, group, &request{op: "update reader group", method: http.MethodPatch, in: patch, out: out})
}

// DeleteReaderGroup deletes a group with its checkpoints. Its members stop with ErrGroupNotFound.
func (c *Client) DeleteReaderGroup(ctx context.Context, topic, group string) error {
	return c.onGroup(ctx, topic, group, &request{op: "delete reader group", method: http.MethodDelete})
}

// DismissGroupProblem ends the problem wire.ProblemGroupDropped of a reader group, until it loses further messages.
// A lost response is handled as in DismissProblem.
func (c *Client) DismissGroupProblem(ctx context.Context, topic, group, code string) (*ReaderGroup, error) {
	out := new(ReaderGroup)
	if err := queue.ValidateSubscriptionName("group", group); err != nil {
		return out, err
	}
	return out, c.change(ctx, topic, &request{
		op: "dismiss problem", method: http.MethodPut, path: topicPath(topic, "readers", group, "dismissal"),
		in: wire.GroupDismissRequest{Code: code}, out: out,
	})
}

// ListReaderGroups iterates over a topic's reader groups, sorted by name.
func (c *Client) ListReaderGroups(ctx context.Context, topic string) iter.Seq2[*ReaderGroupEntry, error] {
	if err := queue.ValidateTopicName("topic", topic); err != nil {
		return errorSeq[*ReaderGroupEntry](err)
	}
	return pages(ctx, c, &request{op: "list reader groups", path: topicPath(topic, "readers")},
		func(page *wire.ReaderGroupList) ([]ReaderGroupEntry, string) { return page.Groups, page.NextCursor })
}

func (c *Client) onGroup(ctx context.Context, topic, group string, r *request) error {
	if err := queue.ValidateSubscriptionName("group", group); err != nil {
		return err
	}
	r.path = topicPath(topic, "readers", group)
	return c.onTopic(ctx, topic, r)
}

const (
	// heartbeatsPerLease is the number of heartbeats per lease. Other members see a dead member's last heartbeat within
	// one heartbeat interval, remove the member one lease and at most one interval later, and own all its segments
	// after one more interval. A takeover therefore needs at most 1.75 leases.
	heartbeatsPerLease = 4
	// minGroupTimeout is the timeout of a group request when half a lease would be shorter.
	minGroupTimeout = 5 * time.Second
)

// term is an uninterrupted period during which a reader may use its segments. Without a group, only ctx is set.
type term struct {
	ctx    context.Context
	cancel context.CancelCauseFunc
	timer  *time.Timer
	until  atomic.Pointer[time.Time]
}

// valid reports whether the term is still running. It checks the clock as well as ctx, because after the process was
// suspended a read task may run before the timer fires.
func (t *term) valid() bool {
	until := t.until.Load()
	return t.ctx.Err() == nil && (until == nil || time.Now().Before(*until))
}

func (t *term) end() {
	if t != nil && t.timer != nil {
		t.timer.Stop()
		t.cancel(ErrLeaseLost)
	}
}

// renewTerm extends the term, or starts a new one. For safety it measures the lease from when the renewing request was
// sent, and ends the term one heartbeat interval early.
func (s *readSession) renewTerm(ctx context.Context, sentAt time.Time) {
	until := sentAt.Add(s.o.Lease - s.o.Lease/heartbeatsPerLease)
	if s.term != nil && s.term.timer.Stop() && s.term.ctx.Err() == nil {
		s.term.timer.Reset(time.Until(until))
	} else {
		ctx, cancel := context.WithCancelCause(ctx)
		s.term = &term{ctx: ctx, cancel: cancel, timer: time.AfterFunc(time.Until(until), func() { cancel(ErrLeaseLost) })}
	}
	s.term.until.Store(&until)
}

// membership is a session's view of its reader group.
type membership struct {
	name  string
	epoch queue.Epoch // 0 while the reader is not a member
	// history is that of the last assignment.
	history string
	// identified is set once identifyGroup has succeeded.
	identified bool
	// interval is the time between heartbeats, derived from the shortest lease in the group.
	interval     time.Duration
	checkpointed time.Time
	// others are the members of the group as of the time observed.
	others   map[string]peerState
	observed time.Time
}

// peerState is a member's last heartbeat value, and the time at which its lease ends unless that value changes.
type peerState struct {
	beat    string
	expires time.Time
}

// observe updates the view of the group from a response that has just arrived.
func (m *membership) observe(members []wire.GroupMember, own time.Duration) {
	now := time.Now()
	// While this member could not reach the server, the others probably could not either, so that time does not count
	// against their leases.
	unobserved := max(0, now.Sub(m.observed)-2*m.interval)
	others := make(map[string]peerState, len(members))
	m.interval = own / heartbeatsPerLease
	for _, other := range members {
		lease := max(time.Duration(other.Lease*float64(time.Second)), queue.MinReaderLease)
		m.interval = min(m.interval, lease/heartbeatsPerLease)
		if seen, ok := m.others[other.Member]; ok && seen.beat == other.Beat {
			others[other.Member] = peerState{seen.beat, seen.expires.Add(unobserved)}
		} else {
			others[other.Member] = peerState{other.Beat, now.Add(lease)}
		}
	}
	m.others, m.observed = others, now
}

// expired returns the last heartbeat of each member whose lease has ended. The lease must have ended by now, and also
// within two heartbeat intervals of the last observation.
func (m *membership) expired(now time.Time) map[string]string {
	out := make(map[string]string)
	for name, seen := range m.others {
		if !now.Before(seen.expires) && !m.observed.Add(2*m.interval).Before(seen.expires) {
			out[name] = seen.beat
		}
	}
	return out
}

func (s *readSession) joined() bool { return s.member != nil && s.member.epoch != 0 }

// withGroupTimeout runs a group request with a short timeout, so that it cannot delay the next heartbeat for long. It
// ignores the cancellation of ctx, because a member that is stopping still needs these requests.
func (s *readSession) withGroupTimeout(ctx context.Context, op string, send func(context.Context) error) error {
	limit := min(max(s.o.Lease/2, minGroupTimeout), s.c.retry.AttemptTimeout)
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), limit)
	defer cancel()
	err := send(ctx)
	if err != nil && ctx.Err() != nil {
		return transportError(context.WithoutCancel(ctx), op, ctx.Err())
	}
	return err
}

func (s *readSession) postToGroup(ctx context.Context, r *request) error {
	return s.withGroupTimeout(ctx, r.op, func(ctx context.Context) error { return s.post(ctx, r, "readers", s.o.Group, r.op) })
}

func (seg *heldSegment) checkpoint() wire.Checkpoint {
	at := wire.Checkpoint{Segment: seg.id, Epoch: seg.epoch, Offset: seg.offset(), History: seg.history}
	if before := queue.Offset(seg.droppedBefore.Load()); before > seg.stored {
		at.DroppedBefore = before
	}
	return at
}

// checkpointRequest returns a request with the positions that have advanced since they were last stored.
func (s *readSession) checkpointRequest() *wire.CheckpointRequest {
	out := &wire.CheckpointRequest{TopicID: s.topicID, Member: s.member.name, Epoch: s.member.epoch}
	for _, seg := range s.segments {
		if seg.offset() > seg.stored {
			out.Positions = append(out.Positions, seg.checkpoint())
		}
	}
	return out
}

// heartbeat sends a heartbeat, or joins the group if the reader is not a member yet, and applies the assignment.
func (s *readSession) heartbeat(ctx context.Context) {
	m, sentAt, out := s.member, time.Now(), new(wire.Assignment)
	if !s.joined() {
		if err := s.reportRewinds(ctx); err != nil {
			s.recordResult(ctx, &s.syncs, err)
			return
		}
		sentAt = time.Now()
		in := &wire.JoinRequest{Member: m.name, Lease: Seconds(s.o.Lease), Start: &s.from}
		if !s.recordResult(ctx, &s.syncs, s.post(ctx, &request{op: "join", in: in, out: out}, "readers", s.o.Group, "join")) {
			return
		}
	} else {
		in := &wire.HeartbeatRequest{
			TopicID: s.topicID, Member: m.name, Epoch: m.epoch, Positions: s.checkpointRequest().Positions, Expired: m.expired(sentAt),
			History: m.history,
		}
		for _, seg := range s.ended {
			in.Release = append(in.Release, seg.checkpoint())
		}
		if err := s.postToGroup(ctx, &request{op: "heartbeat", in: in, out: out}); !s.recordResult(context.WithoutCancel(ctx), &s.syncs, err) {
			if latest := time.Now().Add(m.interval); latest.Before(s.syncs.retry) {
				s.syncs.retry = latest
			}
			if outOfGroup(err) {
				m.epoch = 0
			}
			return
		}
	}
	s.topicID, m.epoch, m.checkpointed = out.TopicID, out.Epoch, time.Now()
	m.history = out.History
	m.observe(out.Members, s.o.Lease)
	s.renewTerm(ctx, sentAt)
	s.applyGrants(out.Segments, out.Sealed)
	s.synced = s.synced.Add(-min(time.Since(sentAt), m.interval/2)) // capped, so that slow requests leave time to read
	s.releaseExcess(out)
	s.identifyGroup(ctx)
}

func outOfGroup(err error) bool {
	return queue.Is(err, queue.KindFenced) || queue.Is(err, queue.KindNotFound) || errors.Is(err, ErrTopicReplaced)
}

// releaseExcess hands over the segments beyond the member's share, preferring those that no handler is working on.
func (s *readSession) releaseExcess(a *wire.Assignment) {
	var busy, others []*heldSegment
	for _, g := range a.Segments {
		switch seg := s.segments[g.Segment]; {
		case seg.ending.Load():
		case seg.busy:
			busy = append(busy, seg)
		default:
			others = append(others, seg)
		}
	}
	for i, seg := range slices.Concat(busy, others) {
		if i < a.Share {
			continue
		}
		seg.ending.Store(true)
		if !seg.busy {
			s.ended = append(s.ended, seg)
		}
	}
	s.ready = slices.DeleteFunc(s.ready, func(seg *heldSegment) bool { return seg.ending.Load() })
}

func (s *readSession) checkpoint(ctx context.Context) {
	in, sentAt := s.checkpointRequest(), time.Now()
	s.member.checkpointed = sentAt
	if len(in.Positions) == 0 {
		return
	}
	if s.postToGroup(ctx, &request{op: "checkpoint", in: in}) != nil {
		s.synced = time.Time{} // force a heartbeat: it stores the same positions, and distinguishes a deleted group from a lost lease
		return
	}
	s.renewTerm(ctx, sentAt)
	s.member.checkpointed = time.Now()
	for _, at := range in.Positions {
		s.segments[at.Segment].stored = at.Offset
	}
}

func (s *readSession) groupStatus(ctx context.Context) (g *ReaderGroup, err error) {
	err = s.withGroupTimeout(ctx, "get reader group", func(ctx context.Context) (err error) {
		g, err = s.c.GetReaderGroup(ctx, s.topic, s.o.Group)
		return err
	})
	return g, err
}

// groupAtEnd reports whether the whole group has nothing left to read. A dead member may still have unread messages.
func (s *readSession) groupAtEnd(ctx context.Context) bool {
	s.checkpoint(ctx)
	g, err := s.groupStatus(ctx)
	if outOfGroup(err) || err == nil && g.Sealed {
		return false // the next heartbeat handles these cases
	}
	return s.recordResult(ctx, &s.polls, err) && g.Lag == 0 && !g.Partial
}

func (s *readSession) leave(ctx context.Context) error {
	if err := s.postToGroup(ctx, &request{op: "leave", in: s.checkpointRequest(), attempts: s.c.retry.Attempts}); !outOfGroup(err) {
		return err
	}
	return nil
}
