package readers

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/features/history"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// JoinRequest asks to add a member to a group.
type JoinRequest struct {
	Topic, Group string
	// Member is a name that no other member has or has had.
	Member string
	// Lease is queue.MinReaderLease to queue.MaxReaderLease.
	Lease time.Duration
	// Start applies only if the group is new.
	Start topics.Start
}

// Report is what a member sends with each request after Join.
type Report struct {
	Topic         Topic
	Group, Member string
	Epoch         queue.Epoch
	// Positions are checkpoints. One that is lower than the stored checkpoint is ignored.
	Positions []record.SegmentLease
	// Release holds the final checkpoints of leases that the member gives up. Only Heartbeat uses it.
	Release []record.SegmentLease
	// Histories has the tokens of Positions and Release, and History is that of the last Assignment. Both are optional.
	Histories Histories
	History   history.Token
	// DroppedBefore holds, for each segment, the offset below which the member has found messages dropped.
	DroppedBefore map[queue.SegmentID]queue.Offset
	// Expired names the members whose Beat the caller has seen unchanged for their whole lease duration. Only Heartbeat
	// uses it.
	Expired map[string]meta.Version
}

func (r *Report) validate() error {
	return cmp.Or(validateNames(r.Group, r.Member), r.Histories.validate(), r.History.Validate())
}

// Grant is a segment that a reader may read.
type Grant struct {
	record.SegmentLease
	// Closed is true if the segment is known to get no more messages.
	Closed bool
	// History is the token of Offset. It is empty unless history is enabled.
	History history.Token
}

// Assignment tells a member which segments to read.
type Assignment struct {
	Topic queue.TopicID
	Epoch queue.Epoch
	// Segments are all of the member's leases. It should release those in excess of Share, its fair share of the ready
	// segments.
	Segments []Grant
	Share    int
	Members  []*Member
	// Sealed is true if the topic is sealed and the group has read all of it.
	Sealed bool
	// History identifies the primary. It is empty unless history is enabled.
	History history.Token
}

// Join adds a member to a group and leases free segments to it. It creates the group if necessary.
//
// Errors: NotFound with CodeTopicNotFound; Invalid, also if the group is full; Conflict; Throttled.
func (s *Service) Join(ctx context.Context, req JoinRequest) (out Assignment, _ error) {
	if err := cmp.Or(validateNames(req.Group, req.Member), queue.Within("lease", req.Lease, queue.MinReaderLease, queue.MaxReaderLease)); err != nil {
		return out, err
	}
	m, err := s.Catalog.Reload(ctx, req.Topic) // the caller may already know that the topic was replaced
	if err != nil {
		return out, err
	}
	if err := catalog.CheckUse(ctx, m, req.Group); err != nil {
		return out, err
	}
	out, created, err := s.join(ctx, m, &req)
	if err == nil {
		s.announce(ctx, m, created)
	}
	return out, err
}

func (s *Service) join(ctx context.Context, m *catalog.Map, req *JoinRequest) (out Assignment, created bool, _ error) {
	// The client counts its lease from before the request.
	turn, err := s.awaitMembershipLease(ctx, m.ID(), min(req.Lease/4, maxMembershipWait))
	if err != nil {
		return out, false, err
	}
	defer turn.Release(ctx)
	err = s.retry(ctx, record.ReaderGroupKey(m.ID(), req.Group), func(int) error {
		g, err := s.loadOrCreate(ctx, m, req)
		if err != nil {
			return err
		}
		created = g.version == 0
		self := g.member(req.Member)
		if self == nil {
			if err := g.evictIfFull(); err != nil {
				return err
			}
			self = &Member{ReaderMember: record.ReaderMember{Topic: g.Topic, Group: g.Name, ID: req.Member, Epoch: g.Epoch}}
			g.members, g.changed = append(g.members, self), true
		}
		self.TTL = req.Lease
		if err := g.advance(ctx, nil); err != nil {
			return err
		}
		g.acquire(self)
		out, err = g.assign(ctx, self)
		return err
	})
	return out, created, err
}

func validateNames(group, member string) error {
	return cmp.Or(queue.ValidateSubscriptionName("group", group), queue.ValidateSubscriptionName("member", member))
}

func (s *Service) loadOrCreate(ctx context.Context, m *catalog.Map, req *JoinRequest) (*group, error) {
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

// evictIfFull removes an unresponsive member from a full group. This is the only place that compares the clocks of
// servers: a group that is full of dead members has no live member to observe them. If the clocks are wrong, the
// evicted member is fenced like any other removed member.
func (g *group) evictIfFull() error {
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

// assign saves the group, renews the member's leases and returns its assignment.
func (g *group) assign(ctx context.Context, self *Member) (Assignment, error) {
	out := Assignment{Topic: g.Topic, Epoch: self.Epoch, Share: g.share(self, len(g.ready())), Members: g.members, Sealed: len(g.Pending) == 0}
	pending := make(map[queue.SegmentID]bool, len(g.Pending))
	for _, seg := range g.Pending {
		pending[seg.ID] = true
	}
	for _, l := range self.Leases { // may be newer than the group's record and the Map, if an earlier request arrived late
		out.Segments = append(out.Segments, Grant{SegmentLease: l, Closed: pending[l.Segment] && closed(g.m, l.Segment)})
	}
	if err := g.addTokens(ctx, &out); err != nil {
		return Assignment{}, err
	}
	if err := g.save(ctx, g.s.renew(self)); err != nil {
		return Assignment{}, err
	}
	return out, nil
}

// addTokens sets the tokens of an assignment, if the store can fail over. It reads the heads of the segments that have checkpoints.
func (g *group) addTokens(ctx context.Context, a *Assignment) error {
	if !g.s.History.CanFailOver() {
		return nil
	}
	var begun []queue.SegmentID
	for _, grant := range a.Segments {
		if grant.Offset > 0 {
			begun = append(begun, grant.Segment)
		}
	}
	heads, err := g.heads(ctx, begun)
	if err != nil {
		return err
	}
	a.History = g.s.History.TokenOf(nil)
	for i, grant := range a.Segments {
		a.Segments[i].History = g.s.History.TokenOf(heads[grant.Segment])
	}
	return nil
}

// Heartbeat renews a member's leases, stores its checkpoints, removes expired members and leases free segments to it. A
// closed segment that is released at its end is finished. Positions for leases that have ended are ignored.
//
// Errors: Fenced if the caller is not a member; NotFound with CodeTopicNotFound or CodeGroupNotFound;
// CodeTopicReplaced; Invalid.
func (s *Service) Heartbeat(ctx context.Context, r Report) (out Assignment, _ error) {
	err := s.asMember(ctx, &r, func(g *group, self *Member, attempt int) error {
		stored := self.ReaderMember
		released, err := g.applyCheckpoints(ctx, self, &r, r.Positions, r.Release)
		if err != nil {
			return err
		}
		// A member that keeps losing the race for the group's record must not lose its leases as a result. So later
		// attempts only renew them. The response shows the member what it has to request again.
		if attempt < maxAttempts/2 {
			g.release(self, func(id queue.SegmentID) bool { _, is := released[id]; return is })
			for _, m := range slices.Clone(g.members) {
				if m != self && r.Expired[m.ID] == m.Beat && len(g.removals) < meta.MaxTransactOps-2 {
					g.remove(m)
				}
			}
			if err := g.advance(ctx, released); err != nil {
				return err
			}
			g.acquire(self)
		} else if g.changed { // these checkpoints would have to be stored with the group's counts
			self.ReaderMember, g.changed = stored, false
		}
		out, err = g.assign(ctx, self)
		if err == nil {
			s.announce(ctx, g.m, false)
		}
		return err
	})
	return out, err
}

// Leave stores a member's final checkpoints and frees its segments. It does nothing if the caller is not a member.
// Other errors are as for Heartbeat.
func (s *Service) Leave(ctx context.Context, r Report) error {
	if err := r.validate(); err != nil {
		return err
	}
	if _, err := s.openReported(ctx, &r); err != nil {
		return err
	}
	turn, err := s.awaitMembershipLease(ctx, r.Topic.ID, maxMembershipWait)
	if queue.CodeOf(err) == queue.CodeThrottled {
		_ = s.Checkpoint(ctx, r) // if the member gives up and expires, its successor then repeats no message
	}
	if err != nil {
		return err
	}
	defer turn.Release(ctx)
	err = s.asMember(ctx, &r, func(g *group, self *Member, _ int) error {
		finished, err := g.applyCheckpoints(ctx, self, &r, nil, r.Positions)
		if err != nil {
			return err
		}
		g.remove(self)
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

// asMember loads the group, checks that the caller is a member, and calls change. It starts over after a conflict.
func (s *Service) asMember(ctx context.Context, r *Report, change func(g *group, self *Member, attempt int) error) error {
	if err := r.validate(); err != nil {
		return err
	}
	m, err := s.openReported(ctx, r)
	if err != nil {
		return err
	}
	return s.retry(ctx, record.ReaderGroupKey(m.ID(), r.Group), func(attempt int) error {
		g, err := s.loadExisting(ctx, r.Topic.Name, m, r.Group)
		if queue.Is(err, queue.KindNotFound) && s.History.Stale(r.History) {
			return fenced(r, "the group is missing after a restore or a failover; join again")
		}
		if err != nil {
			return err
		}
		self := g.member(r.Member)
		if self == nil || self.Epoch != r.Epoch {
			return fenced(r, noMember)
		}
		return change(g, self, attempt)
	})
}

// openReported opens the topic of a report, if the caller may use its group.
func (s *Service) openReported(ctx context.Context, r *Report) (*catalog.Map, error) {
	m, err := s.open(ctx, r.Topic)
	if err != nil {
		return nil, err
	}
	return m, catalog.CheckUse(ctx, m, r.Group)
}

const noMember = "the group has no such member; join again"

func fenced(r *Report, reason string) error {
	return &queue.Error{Op: "read in group", Subject: r.Group + "/" + r.Member, Kind: queue.KindFenced, Code: queue.CodeFenced, Message: reason}
}

// Checkpoint atomically stores a member's positions and renews its leases. It reads the group's record only if it has
// dropped messages to count.
//
// Errors: Fenced if the caller is not a member or one of the leases has ended; NotFound with CodeTopicNotFound;
// CodeTopicReplaced; Invalid.
func (s *Service) Checkpoint(ctx context.Context, r Report) error {
	if err := r.validate(); err != nil {
		return err
	}
	m, err := s.openReported(ctx, &r)
	if err != nil {
		return err
	}
	key := record.ReaderMemberKey(m.ID(), r.Group, r.Member)
	return s.retry(ctx, key, func(int) error {
		stored, beat, err := meta.Fetch[*record.ReaderMember](ctx, s.Meta, key)
		if queue.Is(err, queue.KindNotFound) || err == nil && stored.Epoch != r.Epoch {
			return fenced(&r, noMember)
		}
		if err != nil {
			return err
		}
		self, g := &Member{*stored, beat}, s.newGroup(r.Topic.Name, m, r.Group)
		leases := self.editableLeases()
		for _, at := range r.Positions {
			if leases[leaseID{at.Segment, at.Epoch}] == nil {
				return fenced(&r, "the member has no such lease on segment "+string(at.Segment))
			}
		}
		if _, err := g.applyCheckpoints(ctx, self, &r, r.Positions, nil); err != nil {
			return err
		}
		if dropped, truncated := g.DroppedUnread, g.Truncated(); dropped > 0 {
			if g, err = s.loadExisting(ctx, r.Topic.Name, m, r.Group); err != nil {
				return err
			}
			g.addDropped(dropped, truncated)
		}
		return g.save(ctx, s.renew(self))
	})
}

type leaseID struct {
	segment queue.SegmentID
	epoch   queue.Epoch
}

// editableLeases replaces the member's leases by a copy, and returns pointers into it.
func (m *Member) editableLeases() map[leaseID]*record.SegmentLease {
	m.Leases = slices.Clone(m.Leases)
	out := make(map[leaseID]*record.SegmentLease, len(m.Leases))
	for i, l := range m.Leases {
		out[leaseID{l.Segment, l.Epoch}] = &m.Leases[i]
	}
	return out
}

// applyCheckpoints advances a member's checkpoints and counts the dropped and expired messages that they pass. final holds the
// checkpoints of leases that are being released. For each of those that the member holds, the result reports whether
// the segment is finished.
func (p *progress) applyCheckpoints(
	ctx context.Context, self *Member, r *Report, positions, final []record.SegmentLease,
) (map[queue.SegmentID]bool, error) {
	stored := self.Leases
	leases := self.editableLeases()
	finished := make(map[queue.SegmentID]bool)
	var ids []queue.SegmentID
	for i, at := range slices.Concat(final, positions) {
		l := leases[leaseID{at.Segment, at.Epoch}]
		if l == nil || i >= len(final) && at.Offset <= l.Offset {
			continue
		}
		l.Offset, ids = max(l.Offset, at.Offset), append(ids, l.Segment)
		if i < len(final) {
			finished[l.Segment] = false
		}
	}
	slices.Sort(ids)
	heads, err := p.heads(ctx, slices.Compact(ids))
	if err != nil {
		return nil, err
	}
	for i := range self.Leases {
		l := &self.Leases[i]
		h := heads[l.Segment]
		if h != nil {
			l.Offset = max(stored[i].Offset, p.s.History.Resume(h, r.Histories[l.Segment], l.Offset))
			if l.Offset > h.Next {
				return nil, p.s.pastTheEnd(r, l, h)
			}
		}
		if _, ends := finished[l.Segment]; ends {
			finished[l.Segment] = h == nil || h.Sealed && l.Offset == h.Next
			if h == nil {
				p.RemovedSegments, p.changed = p.RemovedSegments+1, true
			}
		}
		if h != nil {
			moved := record.OffsetRange{Lo: stored[i].Offset, Hi: l.Offset}
			if err := p.countDropped(ctx, h, moved, r.DroppedBefore[l.Segment]); err != nil {
				return nil, err
			}
			if err := p.countExpired(ctx, self, h, moved, r.DroppedBefore[l.Segment]); err != nil {
				return nil, err
			}
		}
	}
	return finished, nil
}

// pastTheEnd returns the error for a checkpoint beyond its segment. Without a token, a failover may be the cause. The member
// is then told to join again, which returns it to the stored checkpoints. Invalid would stop a client that has made no mistake.
func (s *Service) pastTheEnd(r *Report, at *record.SegmentLease, h *record.Head) error {
	if s.History.MayHaveFailedOver() && r.Histories[at.Segment] == "" {
		return fenced(r, fmt.Sprintf("offset %d is past the end of segment %s, %d, perhaps after a failover; join again", at.Offset, at.Segment, h.Next))
	}
	return queue.Invalid("offset", uint64(h.Next), "%d is past the end of segment %s, %d", at.Offset, at.Segment, h.Next)
}
