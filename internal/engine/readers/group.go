package readers

import (
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// group is one call's own copy of a group with its members.
type group struct {
	*progress
	version meta.Version // 0 if the group is not stored
	members []*Member
	// removals delete the records of members that were removed.
	removals []meta.Op
}

// Member is a member's record with its version.
type Member struct {
	record.ReaderMember
	Beat meta.Version
}

// load reads a group, and then its members. So if a later put finds the group unchanged, these were all members and leases.
func (s *Service) load(ctx context.Context, topic string, m *topics.Map, name string) (*group, error) {
	stored, version, err := meta.Fetch[*record.ReaderGroup](ctx, s.Meta, record.ReaderGroupKey(m.ID(), name))
	if queue.Is(err, queue.KindNotFound) {
		return s.newGroup(topic, m, name), nil
	}
	if err != nil {
		return nil, err
	}
	g := &group{progress: s.progress(topic, m, stored), version: version}
	for item, err := range meta.Items(ctx, s.Meta, record.ReaderMembers(m.ID(), name)) {
		if err != nil {
			return nil, err
		}
		if rec, ok := item.Record.(*record.ReaderMember); ok {
			g.members = append(g.members, &Member{*rec, item.Version})
		}
	}
	g.Epoch++ // as it will be put
	err = g.catchUp(ctx)
	return g, err
}

func (s *Service) newGroup(topic string, m *topics.Map, name string) *group {
	return &group{progress: s.progress(topic, m, &record.ReaderGroup{Topic: m.ID(), Name: name, Created: s.Clock.Millis(), Epoch: 1})}
}

// existing is load for a group that must be there.
func (s *Service) existing(ctx context.Context, topic string, m *topics.Map, name string) (*group, error) {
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

// release ends some leases of a member; the group keeps their checkpoints.
func (g *group) release(m *Member, ends func(queue.SegmentID) bool) {
	offsets := make(map[queue.SegmentID]queue.Offset)
	m.Leases = slices.DeleteFunc(slices.Clone(m.Leases), func(l record.SegmentLease) bool {
		if !ends(l.Segment) {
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

// remove takes a member out, on the condition that it has given no sign of life since it was read.
func (g *group) remove(m *Member) {
	g.release(m, func(queue.SegmentID) bool { return true })
	g.members = slices.DeleteFunc(g.members, func(other *Member) bool { return other == m })
	g.removals = append(g.removals, meta.Delete{Key: m.Key(), If: meta.At(m.Beat), Kind: meta.KindReaderMember})
	g.changed = true
}

// share is how many of so many segments a member should hold. Those that do not divide evenly stay with the oldest members that
// have one more already, and else go to who asks first: no segment moves or waits without need.
func (g *group) share(me *Member, segments int) int {
	even, spare := segments/len(g.members), segments%len(g.members)
	for _, m := range g.members {
		if len(m.Leases) > even && (len(me.Leases) <= even || m.Epoch < me.Epoch) {
			spare--
		}
	}
	if spare > 0 {
		return even + 1
	}
	return even
}

// take gives a member free segments, the oldest first, up to its share.
func (g *group) take(me *Member) {
	held := make(map[queue.SegmentID]bool)
	for _, m := range g.members {
		for _, l := range m.Leases {
			held[l.Segment] = true
		}
	}
	ready := g.ready()
	share := g.share(me, len(ready))
	me.Leases = slices.Clip(me.Leases) // the store's own
	for _, seg := range ready {
		if len(me.Leases) < share && !held[seg.ID] {
			me.Leases = append(me.Leases, record.SegmentLease{Segment: seg.ID, Epoch: g.Epoch, Offset: seg.Offset})
			g.changed = true
		}
	}
}

// put replaces the record of that version, or none if it is 0, and sets the new version.
func (s *Service) put(record meta.Record, version *meta.Version) meta.Put {
	put := meta.Put{Record: record, If: meta.At(*version), Version: meta.NewVersion(s.IDs)}
	if *version == 0 {
		put.If = meta.Absent()
	}
	*version = put.Version
	return put
}

// renew puts a member's record.
func (s *Service) renew(m *Member) meta.Put {
	m.Seen = s.Clock.Millis()
	return s.put(new(m.ReaderMember), &m.Beat)
}

// save stores what has changed, all or nothing, with ops.
func (g *group) save(ctx context.Context, ops ...meta.Op) error {
	if g.changed {
		ops = slices.Concat([]meta.Op{g.s.put(new(g.ReaderGroup), &g.version)}, ops, g.removals)
	}
	return g.s.write(ctx, ops...)
}

func (s *Service) write(ctx context.Context, ops ...meta.Op) (err error) {
	if len(ops) == 1 {
		_, err = s.Meta.Apply(ctx, ops[0])
	} else {
		_, err = s.Meta.Transact(ctx, ops)
	}
	return err
}

// erase deletes the group's records. If that takes several transactions, the first marks the group as deleted, and the next call
// that deletes or joins it does what is left.
func (g *group) erase(ctx context.Context) error {
	var ops []meta.Op
	for _, m := range g.members {
		ops = append(ops, meta.Delete{Key: m.Key(), Kind: meta.KindReaderMember})
	}
	g.Deleted, g.Pending, g.changed = g.s.Clock.Millis(), nil, true
	const most = meta.MaxTransactOps - 1
	begun := false
	for ; len(ops) > most; ops, begun = ops[most:], true {
		if err := g.save(ctx, ops[:most]...); err != nil {
			return queue.Unsure(err, begun)
		}
	}
	last := meta.Delete{Key: g.Key(), If: meta.At(g.version), Kind: meta.KindReaderGroup}
	return queue.Unsure(g.s.write(ctx, append(ops, last)...), begun)
}
