package cursorgroup

import (
	"context"
	"maps"
	"slices"

	"github.com/spillway-mq/spillway/internal/lib/backoff"
	"github.com/spillway-mq/spillway/internal/lib/parallel"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// maxChangesPerTransaction leaves room for the group's two records.
const maxChangesPerTransaction = meta.MaxTransactOps - 2

// Group is an immutable snapshot of a segment's cursor group.
type Group struct {
	position *record.GroupPosition
	// version is that of the position, or 0 if the group is not stored yet.
	version meta.Version
	members *record.GroupMembers
	// resolved means that the position's pending appends are known to have failed.
	resolved bool
}

// Members returns the members in the order in which they advance. The caller must not modify the result.
func (g *Group) Members() []queue.SubscriptionID { return g.members.IDs }

// Has reports whether a subscription is a member.
func (g *Group) Has(id queue.SubscriptionID) bool { return g.members.Has(id) }

// OffsetOf returns the offset below which a member has finished all messages.
func (g *Group) OffsetOf(id queue.SubscriptionID) queue.Offset {
	return g.position.OffsetOf(g.members, id)
}

// Next returns the offset of the members that are furthest behind.
func (g *Group) Next() queue.Offset { return g.position.Next }

// Limit returns the offset at which those members catch up with others, or queue.MaxOffset. A batch must end there.
func (g *Group) Limit() queue.Offset {
	limit := queue.MaxOffset
	for _, offset := range g.members.Ahead {
		if offset > g.Next() {
			limit = min(limit, offset)
		}
	}
	return limit
}

// Partial reports whether only some members have finished the last batch. Call Store.Change before beginning another batch.
func (g *Group) Partial() bool { return g.position.Through != "" }

// AllMembers is the argument of Advance that completes a batch.
const AllMembers queue.SubscriptionID = ""

// Advance returns the op that moves the members up to and including through to end, and the group after that op. The op
// fails if the group has changed in any way, so it can guard the appends of the same transaction. g must have no pending appends.
func (s *Store) Advance(g *Group, through queue.SubscriptionID, end queue.Offset, now queue.Millis) (meta.Put, *Group) {
	position := *g.position
	position.Through, position.End, position.Advanced = through, end, now
	if through == AllMembers {
		position.Next, position.End = max(position.Next, end), 0
	}
	return s.replace(g, &position, g.members)
}

func (s *Store) replace(g *Group, position *record.GroupPosition, members *record.GroupMembers) (meta.Put, *Group) {
	put := meta.Put{Record: position, If: meta.AtOrAbsent(g.version), Version: meta.NewVersion(s.ids)}
	return put, &Group{position: position, version: put.Version, members: members}
}

// Change adds and removes members, and returns the group afterwards, which is not Partial. joins are results of
// record.Cursor.JoinGroup. A member that leaves gets its offset back in its own cursor.
//
// Many changes take several transactions, so read the group again after an error. A *meta.ConditionFailed means that the
// group or a joining cursor has changed.
func (s *Store) Change(ctx context.Context, g *Group, joins []record.ClaimUpdate, leaving []queue.SubscriptionID) (_ *Group, err error) {
	if g, err = s.Resolve(ctx, g, nil); err != nil {
		return nil, err
	}
	for len(joins)+len(leaving) > 0 || g.Partial() {
		left := min(len(leaving), maxChangesPerTransaction)
		joined := min(len(joins), maxChangesPerTransaction-left)
		if g, err = s.changeAtomically(ctx, g, joins[:joined], leaving[:left]); err != nil {
			return nil, err
		}
		joins, leaving = joins[joined:], leaving[left:]
	}
	return g, nil
}

func (s *Store) changeAtomically(ctx context.Context, g *Group, joins []record.ClaimUpdate, leaving []queue.SubscriptionID) (*Group, error) {
	cursorOps, err := s.restoreCursors(ctx, g, leaving)
	if err != nil {
		return nil, err
	}
	offsets := make(map[queue.SubscriptionID]queue.Offset, len(g.Members())+len(joins))
	for _, id := range g.Members() {
		offsets[id] = g.OffsetOf(id)
	}
	for _, id := range leaving {
		delete(offsets, id)
	}
	for _, join := range joins {
		offsets[join.Subscription] = join.From
		cursorOps = append(cursorOps, join)
	}
	guard, next := s.withMembers(g, offsets)
	if err := s.commitMembers(ctx, guard, next, cursorOps...); err != nil {
		return nil, err
	}
	return next, nil
}

// withMembers returns the group that has the given members and offsets, and the op that makes it replace g.
func (s *Store) withMembers(g *Group, offsets map[queue.SubscriptionID]queue.Offset) (meta.Put, *Group) {
	position := &record.GroupPosition{Segment: g.position.Segment, Members: meta.NewVersion(s.ids), Advanced: g.position.Advanced, Sequence: g.position.Sequence}
	members := &record.GroupMembers{Segment: position.Segment, IDs: slices.Sorted(maps.Keys(offsets))}
	if len(offsets) > 0 {
		position.Next = slices.Min(slices.Collect(maps.Values(offsets)))
	}
	maps.DeleteFunc(offsets, func(_ queue.SubscriptionID, offset queue.Offset) bool { return offset == position.Next })
	if len(offsets) > 0 {
		members.Ahead = offsets
	}
	return s.replace(g, position, members)
}

func (s *Store) commitMembers(ctx context.Context, guard meta.Put, next *Group, cursorOps ...meta.Op) error {
	ops := append([]meta.Op{guard, meta.Put{Record: next.members, If: meta.Any(), Version: next.position.Members}}, cursorOps...)
	if err := meta.Commit(ctx, s.Store, ops...); err != nil {
		return err
	}
	s.remember(next)
	return nil
}

// restoreCursors returns the ops that write the offsets of members into their own cursors.
func (s *Store) restoreCursors(ctx context.Context, g *Group, ids []queue.SubscriptionID) ([]meta.Op, error) {
	return parallel.Map(ids, func(id queue.SubscriptionID) (meta.Op, error) { return s.restoreCursor(ctx, g, id) })
}

func (s *Store) restoreCursor(ctx context.Context, g *Group, id queue.SubscriptionID) (meta.Op, error) {
	key := record.CursorKey(id, g.position.Segment)
	stored, _, err := meta.Fetch[*record.Cursor](ctx, s.Store, key)
	switch {
	case queue.Is(err, queue.KindNotFound): // the compactor has removed the cursor of a deleted subscription
		return meta.Check{Key: key, If: meta.Absent(), Kind: meta.KindCursor}, nil
	case isContentDamaged(err): // the group has all that is needed to rebuild it
		return meta.Put{Record: g.newCursor(id), If: meta.Any()}, nil
	case err != nil:
		return nil, err
	case !stored.InGroup() && (!stored.Settled() || stored.Next > g.OffsetOf(id)):
		// Either g is outdated and the transaction fails, or the group lists the cursor wrongly and must not undo its claims.
		return meta.Check{Key: key, If: meta.Present(), Kind: meta.KindCursor}, nil
	}
	// The condition keeps a late transaction from bringing back a cursor that the compactor has removed.
	return meta.Put{Record: g.cursorOf(stored), If: meta.Present()}, nil
}

// isContentDamaged reports whether err is about a record that no version can read, so that overwriting it loses nothing.
func isContentDamaged(err error) bool {
	d, damaged := meta.AsDamaged(err)
	return damaged && d.Cause == meta.CauseContent
}

// newCursor returns the ordinary cursor of a member whose stored cursor is lost.
func (g *Group) newCursor(id queue.SubscriptionID) *record.Cursor {
	return g.cursorOf(&record.Cursor{Subscription: id, Segment: g.position.Segment})
}

// cursorOf returns the ordinary form of a member's stored cursor.
func (g *Group) cursorOf(stored *record.Cursor) *record.Cursor {
	cur := stored.SettledAt(g.OffsetOf(stored.Subscription))
	cur.LastClaim = max(cur.LastClaim, g.position.Advanced)
	return cur
}

// Read returns a segment's group, which is empty if none is stored. It takes one read, or two if the members have changed.
// It returns KindCorrupt if the group's records are damaged or disagree.
func (s *Store) Read(ctx context.Context, segment queue.SegmentID) (*Group, error) {
	retry := newTornReads()
	for {
		position, version, err := meta.Fetch[*record.GroupPosition](ctx, s.Store, record.GroupPositionKey(segment))
		if queue.Is(err, queue.KindNotFound) {
			return &Group{position: &record.GroupPosition{Segment: segment}, members: &record.GroupMembers{}}, nil
		}
		if err != nil {
			return nil, err
		}
		if known := s.lastKnown(segment); known != nil && known.position.Members == position.Members {
			return &Group{position: position, version: version, members: known.members}, nil
		}
		members, membersVersion, err := meta.Fetch[*record.GroupMembers](ctx, s.Store, record.GroupMembersKey(segment))
		if err != nil && !queue.Is(err, queue.KindNotFound) {
			return nil, err
		}
		if err == nil && membersVersion == position.Members {
			g := &Group{position: position, version: version, members: members}
			s.remember(g)
			return g, nil
		}
		if err := retry.wait(ctx, position); err != nil {
			return nil, err
		}
	}
}

// tornReads repeats reads whose records disagree. A reader can see a part of a transaction, so only a disagreement that
// outlasts all attempts while the members stay the same is damage.
type tornReads struct {
	retry        backoff.Retry
	firstMembers meta.Version
}

func newTornReads() tornReads {
	// Usually a whole transaction came between two reads, so the first retry has nothing to wait for.
	return tornReads{retry: backoff.Retry{Limit: maxAttempts, Delay: backoff.Cursor, Immediate: 1}}
}

// wait backs off after an attempt that has read the given position, or returns an error after the last attempt.
func (r *tornReads) wait(ctx context.Context, position *record.GroupPosition) error {
	if r.retry.Attempt() == 0 {
		r.firstMembers = position.Members
	}
	switch {
	case r.retry.Next(ctx):
		return nil
	case r.retry.Canceled():
		return meta.Canceled(ctx, "read cursor group")
	case position.Members != r.firstMembers:
		return contentionError(position.Segment)
	}
	return &queue.Error{
		Op: "read cursor group", Subject: string(position.Segment), Kind: queue.KindCorrupt,
		Message: "its records disagree with each other or with a cursor; run spillway fsck",
	}
}

func contentionError(segment queue.SegmentID) error {
	return &queue.Error{
		Op: "access cursor group", Subject: string(segment), Kind: queue.KindUnavailable, Message: "it is being changed by other requests; try again",
	}
}

func (s *Store) lastKnown(segment queue.SegmentID) *Group {
	s.mu.Lock()
	defer s.mu.Unlock()
	g, _ := s.known.Get(segment)
	return g
}

func (s *Store) remember(g *Group) {
	const groupBytes, memberBytes = 512, 64
	s.mu.Lock()
	defer s.mu.Unlock()
	s.known.Add(g.position.Segment, g, groupBytes+memberBytes*len(g.Members()))
}
