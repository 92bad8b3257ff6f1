package readers

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// JoinRequest asks for a place in a group.
type JoinRequest struct {
	Topic, Group string
	// Member is a name that no other member has or had.
	Member string
	// Lease is queue.MinReaderLease to queue.MaxReaderLease.
	Lease time.Duration
	// Start counts only if the group is new.
	Start topics.Start
}

// Report is what a member says in each call after Join.
type Report struct {
	Topic         Topic
	Group, Member string
	Epoch         queue.Epoch
	// Positions are checkpoints; one that is lower than the stored one changes nothing.
	Positions []record.SegmentLease
	// Release are last checkpoints: their leases end. Only for Heartbeat.
	Release []record.SegmentLease
	// DroppedBefore has, by segment, the offset below which the member has found messages dropped.
	DroppedBefore map[queue.SegmentID]queue.Offset
	// Expired are the members of which the caller has seen that beat for their whole lease time. Only for Heartbeat.
	Expired map[string]meta.Version
}

// Grant is a segment to read.
type Grant struct {
	record.SegmentLease
	// Closed says that it is known to get no more messages.
	Closed bool
}

// Assignment is what a member has to do.
type Assignment struct {
	Topic queue.TopicID
	Epoch queue.Epoch
	// Segments are all its leases. It should release those beyond Share.
	Segments []Grant
	Share    int
	Members  []*Member
	// Sealed says that the topic is, and that the group has read all of it.
	Sealed bool
}

// Join adds a member to a group, which it creates if need be, and gives it free segments.
//
// Errors: NotFound with CodeTopicNotFound; Invalid, also if the group is full; Conflict.
func (s *Service) Join(ctx context.Context, req JoinRequest) (out Assignment, _ error) {
	if err := cmp.Or(validNames(req.Group, req.Member), queue.Within("lease", req.Lease, queue.MinReaderLease, queue.MaxReaderLease)); err != nil {
		return out, err
	}
	m, err := s.Topics.Reload(ctx, req.Topic) // the caller may have heard from another process that the topic was replaced
	if err != nil {
		return out, err
	}
	err = s.persist(ctx, record.ReaderGroupKey(m.ID(), req.Group), func(int) error {
		g, err := s.loadOrBegin(ctx, m, &req)
		if err != nil {
			return err
		}
		me := g.member(req.Member)
		if me == nil {
			if err := g.makeRoom(); err != nil {
				return err
			}
			me = &Member{ReaderMember: record.ReaderMember{Topic: g.Topic, Group: g.Name, ID: req.Member, Epoch: g.Epoch}}
			g.members, g.changed = append(g.members, me), true
		}
		me.TTL = req.Lease
		if err := g.advance(ctx, nil); err != nil {
			return err
		}
		g.take(me)
		out, err = g.assign(ctx, me)
		return err
	})
	return out, err
}

func validNames(group, member string) error {
	return cmp.Or(queue.ValidateSubscriptionName("group", group), queue.ValidateSubscriptionName("member", member))
}

func (s *Service) loadOrBegin(ctx context.Context, m *topics.Map, req *JoinRequest) (*group, error) {
	g, err := s.load(ctx, req.Topic, m, req.Group)
	if err == nil && g.Deleted != 0 {
		err = g.erase(ctx)
		g = s.newGroup(req.Topic, m, req.Group)
	}
	if err == nil && g.version == 0 {
		err = g.begin(ctx, req.Start)
	}
	return g, err
}

// makeRoom removes a silent member from a full group. Only here the clocks of servers are compared: a group that is full of dead
// members has nobody to observe them. If the clocks are wrong, that member is fenced as any other.
func (g *group) makeRoom() error {
	if len(g.members) < queue.MaxGroupMembers {
		return nil
	}
	now := g.s.Clock.Millis()
	i := slices.IndexFunc(g.members, func(m *Member) bool { return m.Seen.Add(2*m.TTL) < now })
	if i < 0 {
		return queue.Invalid("member", queue.MaxGroupMembers, "the group has %d members already", len(g.members))
	}
	g.remove(g.members[i])
	return nil
}

// assign stores the group with a sign of life of the member.
func (g *group) assign(ctx context.Context, me *Member) (Assignment, error) {
	if err := g.save(ctx, g.s.renew(me)); err != nil {
		return Assignment{}, err
	}
	out := Assignment{Topic: g.Topic, Epoch: me.Epoch, Share: g.share(me, len(g.ready())), Members: g.members, Sealed: len(g.Pending) == 0}
	pending := make(map[queue.SegmentID]bool, len(g.Pending))
	for _, seg := range g.Pending {
		pending[seg.ID] = true
	}
	for _, l := range me.Leases { // which may be newer than the group's record and the map, if an earlier call came late
		out.Segments = append(out.Segments, Grant{l, pending[l.Segment] && closed(g.m, l.Segment)})
	}
	return out, nil
}

// Heartbeat renews a member's leases, stores its checkpoints, removes expired members and gives it free segments. A segment that is
// released at its end is finished. Positions under leases that have ended are ignored.
//
// Errors: Fenced if the caller is no member; NotFound with CodeTopicNotFound or CodeGroupNotFound; CodeTopicReplaced; Invalid.
func (s *Service) Heartbeat(ctx context.Context, r Report) (out Assignment, _ error) {
	err := s.asMember(ctx, &r, func(g *group, me *Member, try int) error {
		leases := me.Leases
		released, err := g.note(ctx, me, r.Positions, r.Release, r.DroppedBefore)
		if err != nil {
			return err
		}
		// A member that keeps losing the race for the group's record must not lose its leases by that. It only renews them,
		// and sees in the answer what it has to ask for again.
		if try < maxTries/2 {
			g.release(me, func(id queue.SegmentID) bool { _, is := released[id]; return is })
			for _, m := range slices.Clone(g.members) {
				if m != me && r.Expired[m.ID] == m.Beat && len(g.removals) < meta.MaxTransactOps-2 {
					g.remove(m)
				}
			}
			if err := g.advance(ctx, released); err != nil {
				return err
			}
			g.take(me)
		} else if g.changed { // these checkpoints would have to be stored with the group's counts
			me.Leases, g.changed = leases, false
		}
		out, err = g.assign(ctx, me)
		return err
	})
	return out, err
}

// Leave stores a member's last checkpoints and frees its segments. For one who is no member it does nothing. Other errors as
// Heartbeat.
func (s *Service) Leave(ctx context.Context, r Report) error {
	err := s.asMember(ctx, &r, func(g *group, me *Member, _ int) error {
		finished, err := g.note(ctx, me, nil, r.Positions, r.DroppedBefore)
		if err != nil {
			return err
		}
		g.remove(me)
		if err := g.advance(ctx, finished); err != nil {
			return err
		}
		return g.save(ctx)
	})
	if queue.Is(err, queue.KindFenced) {
		return nil
	}
	return err
}

func (s *Service) asMember(ctx context.Context, r *Report, change func(g *group, me *Member, try int) error) error {
	if err := validNames(r.Group, r.Member); err != nil {
		return err
	}
	m, err := s.open(ctx, r.Topic)
	if err != nil {
		return err
	}
	return s.persist(ctx, record.ReaderGroupKey(m.ID(), r.Group), func(try int) error {
		g, err := s.existing(ctx, r.Topic.Name, m, r.Group)
		if err != nil {
			return err
		}
		me := g.member(r.Member)
		if me == nil || me.Epoch != r.Epoch {
			return fenced(r, noMember)
		}
		return change(g, me, try)
	})
}

const noMember = "the group has no such member; join again"

func fenced(r *Report, why string) error {
	return &queue.Error{Op: "read in group", Subject: r.Group + "/" + r.Member, Kind: queue.KindFenced, Code: queue.CodeFenced, Message: why}
}

// Checkpoint stores all of a member's positions or none, and renews its leases. It reads the group only to count
// dropped messages.
//
// Errors: Fenced if the caller is no member, or one of the leases has ended; NotFound with CodeTopicNotFound; CodeTopicReplaced;
// Invalid.
func (s *Service) Checkpoint(ctx context.Context, r Report) error {
	if err := validNames(r.Group, r.Member); err != nil {
		return err
	}
	m, err := s.open(ctx, r.Topic)
	if err != nil {
		return err
	}
	key := record.ReaderMemberKey(m.ID(), r.Group, r.Member)
	return s.persist(ctx, key, func(int) error {
		stored, beat, err := meta.Fetch[*record.ReaderMember](ctx, s.Meta, key)
		if queue.Is(err, queue.KindNotFound) || err == nil && stored.Epoch != r.Epoch {
			return fenced(&r, noMember)
		}
		if err != nil {
			return err
		}
		me, g := &Member{*stored, beat}, s.newGroup(r.Topic.Name, m, r.Group)
		leases := me.edit()
		for _, at := range r.Positions {
			if leases[leaseID{at.Segment, at.Epoch}] == nil {
				return fenced(&r, "the member has no such lease on segment "+string(at.Segment))
			}
		}
		if _, err := g.note(ctx, me, r.Positions, nil, r.DroppedBefore); err != nil {
			return err
		}
		if dropped := g.DroppedUnread; dropped > 0 {
			if g, err = s.existing(ctx, r.Topic.Name, m, r.Group); err != nil {
				return err
			}
			g.DroppedUnread, g.changed = g.DroppedUnread+dropped, true
		}
		return g.save(ctx, s.renew(me))
	})
}

type leaseID struct {
	segment queue.SegmentID
	epoch   queue.Epoch
}

// edit gives the member's leases so that they may be changed.
func (m *Member) edit() map[leaseID]*record.SegmentLease {
	m.Leases = slices.Clone(m.Leases)
	out := make(map[leaseID]*record.SegmentLease, len(m.Leases))
	for i, l := range m.Leases {
		out[leaseID{l.Segment, l.Epoch}] = &m.Leases[i]
	}
	return out
}

// note moves a member's checkpoints, and counts the dropped messages that they pass. For each of last whose lease it has, it says
// whether the segment is finished.
func (p *progress) note(
	ctx context.Context, me *Member, positions, last []record.SegmentLease, droppedBefore map[queue.SegmentID]queue.Offset,
) (map[queue.SegmentID]bool, error) {
	stored := me.Leases
	leases := me.edit()
	finished := make(map[queue.SegmentID]bool)
	var ids []queue.SegmentID
	for i, at := range slices.Concat(last, positions) {
		l := leases[leaseID{at.Segment, at.Epoch}]
		if l == nil || i >= len(last) && at.Offset <= l.Offset {
			continue
		}
		l.Offset, ids = max(l.Offset, at.Offset), append(ids, l.Segment)
		if i < len(last) {
			finished[l.Segment] = false
		}
	}
	slices.Sort(ids)
	heads, err := p.heads(ctx, slices.Compact(ids))
	if err != nil {
		return nil, err
	}
	for i, l := range me.Leases {
		h := heads[l.Segment]
		if h != nil && l.Offset > h.Next {
			return nil, queue.Invalid("offset", uint64(h.Next), "%d is past the end of segment %s, %d", l.Offset, l.Segment, h.Next)
		}
		if _, ends := finished[l.Segment]; ends {
			if finished[l.Segment] = h == nil || h.Sealed && l.Offset == h.Next; h == nil {
				p.RemovedSegments, p.changed = p.RemovedSegments+1, true
			}
		}
		if h != nil {
			if err := p.countDropped(ctx, h, record.OffsetRange{Lo: stored[i].Offset, Hi: l.Offset}, droppedBefore[l.Segment]); err != nil {
				return nil, err
			}
		}
	}
	return finished, nil
}
