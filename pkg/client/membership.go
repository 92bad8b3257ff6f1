package client

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"time"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// beatsPerLease heartbeats are sent in a lease time. Others see a dead member's last beat within one pulse, remove it a lease
	// time and at most a pulse later, and have all its segments after one more: within 1.75 lease times.
	beatsPerLease = 4
	// leastCallTime is what a call to the group may take even if half a lease time is less.
	leastCallTime = 5 * time.Second
)

// term is a time without a gap in which a reader may use its segments. Without a group it has only ctx.
type term struct {
	ctx    context.Context
	cancel context.CancelCauseFunc
	timer  *time.Timer
	until  atomic.Pointer[time.Time]
}

// valid looks at the clock, too: in a process that was frozen, a turn may run before the timer does.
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

// renewed counts the lease from when the call began that has renewed it, and ends it a pulse early.
func (s *reading) renewed(ctx context.Context, asked time.Time) {
	until := asked.Add(s.o.Lease - s.o.Lease/beatsPerLease)
	if s.term != nil && s.term.timer.Stop() && s.term.ctx.Err() == nil {
		s.term.timer.Reset(time.Until(until))
	} else {
		ctx, cancel := context.WithCancelCause(ctx)
		s.term = &term{ctx: ctx, cancel: cancel, timer: time.AfterFunc(time.Until(until), func() { cancel(ErrLeaseLost) })}
	}
	s.term.until.Store(&until)
}

// membership is what a reading knows of its group.
type membership struct {
	name  string
	epoch queue.Epoch // 0 unless it is a member
	// pulse is the time between heartbeats, by the shortest lease in the group.
	pulse        time.Duration
	checkpointed time.Time
	// others are as they were seen at observed.
	others   map[string]sighting
	observed time.Time
}

// sighting is another member's beat, and when its lease ends unless that changes.
type sighting struct {
	beat    string
	expires time.Time
}

// observe takes in the members of an answer that has just come.
func (m *membership) observe(members []wire.GroupMember, own time.Duration) {
	now := time.Now()
	// While this member could not reach the server, others probably could not either. That time is not held against them.
	blind := max(0, now.Sub(m.observed)-2*m.pulse)
	others := make(map[string]sighting, len(members))
	m.pulse = own / beatsPerLease
	for _, other := range members {
		lease := max(time.Duration(other.Lease*float64(time.Second)), queue.MinReaderLease)
		m.pulse = min(m.pulse, lease/beatsPerLease)
		if seen, ok := m.others[other.Member]; ok && seen.beat == other.Beat {
			others[other.Member] = sighting{seen.beat, seen.expires.Add(blind)}
		} else {
			others[other.Member] = sighting{other.Beat, now.Add(lease)}
		}
	}
	m.others, m.observed = others, now
}

// expired are the members whose leases are over at now, or at the end of the time that counts as observed.
func (m *membership) expired(now time.Time) map[string]string {
	out := make(map[string]string)
	for name, seen := range m.others {
		if !now.Before(seen.expires) && !m.observed.Add(2*m.pulse).Before(seen.expires) {
			out[name] = seen.beat
		}
	}
	return out
}

func (s *reading) joined() bool { return s.member != nil && s.member.epoch != 0 }

// briefly makes a call that must not hold up the next heartbeat for long, and that a member that stops still needs.
func (s *reading) briefly(ctx context.Context, op string, call func(context.Context) error) error {
	limit := min(max(s.o.Lease/2, leastCallTime), s.c.retry.AttemptTimeout)
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), limit)
	defer cancel()
	err := call(ctx)
	if err != nil && ctx.Err() != nil {
		return transportError(context.WithoutCancel(ctx), op, ctx.Err())
	}
	return err
}

func (s *reading) tell(ctx context.Context, c *call) error {
	return s.briefly(ctx, c.op, func(ctx context.Context) error { return s.post(ctx, c, "readers", s.o.Group, c.op) })
}

func (t *track) checkpoint() wire.Checkpoint {
	at := wire.Checkpoint{Segment: t.id, Epoch: t.epoch, Offset: t.offset()}
	if before := queue.Offset(t.droppedBefore.Load()); before > t.stored {
		at.DroppedBefore = before
	}
	return at
}

// report has the positions that have moved.
func (s *reading) report() *wire.CheckpointRequest {
	out := &wire.CheckpointRequest{TopicID: s.topicID, Member: s.member.name, Epoch: s.member.epoch}
	for _, t := range s.tracks {
		if t.offset() > t.stored {
			out.Positions = append(out.Positions, t.checkpoint())
		}
	}
	return out
}

// heartbeat is the join at first.
func (s *reading) heartbeat(ctx context.Context) {
	m, asked, out := s.member, time.Now(), new(wire.Assignment)
	if !s.joined() {
		in := &wire.JoinRequest{Member: m.name, Lease: Seconds(s.o.Lease), Start: &s.from}
		if !s.outcome(ctx, &s.syncs, s.post(ctx, &call{op: "join", in: in, out: out}, "readers", s.o.Group, "join")) {
			return
		}
	} else {
		in := &wire.HeartbeatRequest{TopicID: s.topicID, Member: m.name, Epoch: m.epoch, Positions: s.report().Positions, Expired: m.expired(asked)}
		for _, t := range s.ended {
			in.Release = append(in.Release, t.checkpoint())
		}
		if err := s.tell(ctx, &call{op: "heartbeat", in: in, out: out}); !s.outcome(context.WithoutCancel(ctx), &s.syncs, err) {
			if latest := time.Now().Add(m.pulse); latest.Before(s.syncs.retry) {
				s.syncs.retry = latest
			}
			if outOfGroup(err) {
				m.epoch = 0
			}
			return
		}
	}
	s.topicID, m.epoch, m.checkpointed = out.TopicID, out.Epoch, time.Now()
	m.observe(out.Members, s.o.Lease)
	s.renewed(ctx, asked)
	s.hold(out.Segments, out.Sealed)
	s.synced = s.synced.Add(-min(time.Since(asked), m.pulse/2)) // slow calls leave time to read
	s.shed(out)
}

func outOfGroup(err error) bool {
	return queue.Is(err, queue.KindFenced) || queue.Is(err, queue.KindNotFound) || errors.Is(err, ErrTopicReplaced)
}

// shed hands over the segments beyond the member's share: if it can, those that no handler is busy with.
func (s *reading) shed(a *wire.Assignment) {
	var busy, others []*track
	for _, g := range a.Segments {
		switch t := s.tracks[g.Segment]; {
		case t.ending.Load():
		case t.busy:
			busy = append(busy, t)
		default:
			others = append(others, t)
		}
	}
	for i, t := range slices.Concat(busy, others) {
		if i < a.Share {
			continue
		}
		if t.ending.Store(true); !t.busy {
			s.ended = append(s.ended, t)
		}
	}
	s.line = slices.DeleteFunc(s.line, func(t *track) bool { return t.ending.Load() })
}

func (s *reading) checkpoint(ctx context.Context) {
	in, asked := s.report(), time.Now()
	if s.member.checkpointed = asked; len(in.Positions) == 0 {
		return
	}
	if s.tell(ctx, &call{op: "checkpoint", in: in}) != nil {
		s.synced = time.Time{} // a heartbeat stores the same, and can tell a deleted group from a lost lease
		return
	}
	s.renewed(ctx, asked)
	s.member.checkpointed = time.Now()
	for _, at := range in.Positions {
		s.tracks[at.Segment].stored = at.Offset
	}
}

// groupAtEnd reports whether no member has anything left to read. One that has died may.
func (s *reading) groupAtEnd(ctx context.Context) bool {
	s.checkpoint(ctx)
	var g *ReaderGroup
	err := s.briefly(ctx, "get reader group", func(ctx context.Context) (err error) {
		g, err = s.c.GetReaderGroup(ctx, s.topic, s.o.Group)
		return err
	})
	if outOfGroup(err) || err == nil && g.Sealed {
		return false // the next heartbeat tells
	}
	return s.outcome(ctx, &s.polls, err) && g.Lag == 0 && !g.Partial
}

func (s *reading) leave(ctx context.Context) error {
	if err := s.tell(ctx, &call{op: "leave", in: s.report(), attempts: s.c.retry.Attempts}); !outOfGroup(err) {
		return err
	}
	return nil
}
