package readers

import (
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// group is a request's private copy of a reader group and its members.
type group struct {
	*progress
	version meta.Version // 0 if the group is not stored
	members []*Member
	// removals delete the records of members that were removed.
	removals []meta.Op
}

// Member is a member's record. Beat is the record's version, which changes with each heartbeat and checkpoint.
type Member struct {
	record.ReaderMember
	Beat meta.Version
}

// load reads a group first and its members second. If a later put finds the group's record unchanged, the members and
// leases that were read were therefore complete.
func (s *Service) load(ctx context.Context, topic string, m *catalog.Map, name string) (*group, error) {
	stored, version, err := meta.Fetch[*record.ReaderGroup](ctx, s.Meta, record.ReaderGroupKey(m.ID(), name))
	if queue.Is(err, queue.KindNotFound) {
		return s.newGroup(topic, m, name), nil
	}
	if err != nil {
		return nil, err
	}
	return s.loadMembers(ctx, topic, m, stored, version)
}

// loadMembers completes a group whose record has been read.
func (s *Service) loadMembers(ctx context.Context, topic string, m *catalog.Map, stored *record.ReaderGroup, version meta.Version) (*group, error) {
	g := &group{progress: s.newProgress(topic, m, stored), version: version}
	for item, err := range meta.Items(ctx, s.Meta, record.ReaderMembers(m.ID(), stored.Name)) {
		if err != nil {
			return nil, err
		}
		if rec, ok := item.Record.(*record.ReaderMember); ok {
			g.members = append(g.members, &Member{*rec, item.Version})
		}
	}
	g.Epoch++ // the epoch that save will store
	err := g.catchUp(ctx)
	return g, err
}

func (s *Service) newGroup(topic string, m *catalog.Map, name string) *group {
	return &group{progress: s.newProgress(topic, m, &record.ReaderGroup{Topic: m.ID(), Name: name, Created: s.Clock.Millis(), Epoch: 1})}
}

// loadExisting is like load, but fails with CodeGroupNotFound if the group does not exist.
func (s *Service) loadExisting(ctx context.Context, topic string, m *catalog.Map, name string) (*group, error) {
	g, err := s.load(ctx, topic, m, name)
	if err == nil && (g.version == 0 || g.Deleted != 0) {
		return nil, noGroup(name)
	}
	return g, err
}

func noGroup(name string) error {
	return &queue.Error{
		Op: "open reader group", Subject: name, Kind: queue.KindNotFound, Code: queue.CodeGroupNotFound,
		Message: "the topic has no such reader group",
	}
}

func (g *group) member(id string) *Member {
	if i := slices.IndexFunc(g.members, func(m *Member) bool { return m.ID == id }); i >= 0 {
		return g.members[i]
	}
	return nil
}

// release ends the member's leases whose segments match, and keeps their checkpoints in the group's record.
func (g *group) release(m *Member, match func(queue.SegmentID) bool) {
	offsets := make(map[queue.SegmentID]queue.Offset)
	m.Leases = slices.DeleteFunc(slices.Clone(m.Leases), func(l record.SegmentLease) bool {
		if !match(l.Segment) {
			return false
		}
		offsets[l.Segment], g.changed = l.Offset, true
		return true
	})
	for i := range g.Pending {
		if offset, ok := offsets[g.Pending[i].ID]; ok {
			g.Pending[i].Offset = offset
		}
	}
}

// remove removes a member, on the condition that its record has not changed since it was read.
func (g *group) remove(m *Member) {
	g.release(m, func(queue.SegmentID) bool { return true })
	g.keepExpired(m)
	g.members = slices.DeleteFunc(g.members, func(other *Member) bool { return other == m })
	g.removals = append(g.removals, meta.Delete{Key: m.Key(), If: meta.At(m.Beat), Kind: meta.KindReaderMember})
	g.changed = true
}

// share returns how many of the given number of segments a member should hold. The remainder of the division stays with
// the oldest members that already hold an extra segment, and otherwise goes to the first member that asks. This way no
// segment moves or waits unnecessarily.
func (g *group) share(self *Member, segments int) int {
	even, remainder := segments/len(g.members), segments%len(g.members)
	for _, m := range g.members {
		if len(m.Leases) > even && (len(self.Leases) <= even || m.Epoch < self.Epoch) {
			remainder--
		}
	}
	if remainder > 0 {
		return even + 1
	}
	return even
}

// acquire leases free segments to a member, oldest first, up to its share.
func (g *group) acquire(self *Member) {
	held := make(map[queue.SegmentID]bool)
	for _, m := range g.members {
		for _, l := range m.Leases {
			held[l.Segment] = true
		}
	}
	ready := g.ready()
	share := g.share(self, len(ready))
	self.Leases = slices.Clip(self.Leases) // the backing array belongs to the store's record
	for _, seg := range ready {
		if len(self.Leases) < share && !held[seg.ID] {
			if len(self.Leases) == 0 {
				g.beginReading(self)
			}
			self.Leases = append(self.Leases, record.SegmentLease{Segment: seg.ID, Epoch: g.Epoch, Offset: seg.Offset})
			g.changed = true
		}
	}
}

// put returns a put that is conditional on *version (0 means absent), and sets *version to the new version.
func (s *Service) put(rec meta.Record, version *meta.Version) meta.Put {
	put := meta.Put{Record: rec, If: meta.AtOrAbsent(*version), Version: meta.NewVersion(s.IDs)}
	*version = put.Version
	return put
}

// renew returns the put of a member's record, which renews its leases.
func (s *Service) renew(m *Member) meta.Put {
	m.Seen = s.Clock.Millis()
	return s.put(new(m.ReaderMember), &m.Beat)
}

// save atomically writes ops, and the group's record and removals if the group has changed.
func (g *group) save(ctx context.Context, ops ...meta.Op) error {
	if g.changed {
		ops = slices.Concat([]meta.Op{g.s.put(new(g.ReaderGroup), &g.version)}, ops, g.removals)
	}
	return meta.Commit(ctx, g.s.Meta, ops...)
}

// erase deletes the group's records. If that takes several transactions, the first one marks the group as deleted, so
// that the next Delete or Join can finish an interrupted deletion.
func (g *group) erase(ctx context.Context) error {
	var ops []meta.Op
	for _, m := range g.members {
		ops = append(ops, meta.Delete{Key: m.Key(), Kind: meta.KindReaderMember})
	}
	g.Deleted, g.Pending, g.changed = g.s.Clock.Millis(), nil, true
	const batchSize = meta.MaxTransactOps - 1
	begun := false
	for ; len(ops) > batchSize; ops, begun = ops[batchSize:], true {
		if err := g.save(ctx, ops[:batchSize]...); err != nil {
			return queue.Unsure(err, begun)
		}
	}
	final := meta.Delete{Key: g.Key(), If: meta.At(g.version), Kind: meta.KindReaderGroup}
	return queue.Unsure(meta.Commit(ctx, g.s.Meta, append(ops, final)...), begun)
}
