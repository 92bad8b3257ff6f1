package compact

import (
	"cmp"
	"context"
	"errors"
	"iter"
	"math"
	"slices"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// log is a segment of a visit, and what is to be dropped of it: all below cut.
type log struct {
	*record.Segment
	version meta.Version
	// archived segments are described in the topic's archive, or inherited.
	archived bool
	// head is as the topic sees it, which differs from the stored one only if the segment is shared.
	head, stored *record.Head
	shared       bool

	cut queue.Offset
	// bytes is the length of the bodies below the head's start and below cut.
	below, bytes uint64
	dropped      map[record.DropReason]record.Dropped
	// lost are the messages that are dropped whether subscriptions have finished them or not.
	lost []record.OffsetRange
	// consumed is the offset below which all subscriptions have finished everything, once it is known.
	consumed *queue.Offset
	// cleaned is the result of cleanedUpTo, once it is known.
	cleaned *queue.Offset
	// paged: there are pages. left: there are some below the start of the head.
	paged, left bool

	next func() (located, error, bool)
	stop func()
	// ref is the one at cut; none at the end of the segment.
	ref located
}

// located is a ref and the offset after it.
type located struct {
	*record.Ref
	end queue.Offset
}

// bytesFrom is about the length of the bodies from an offset in the ref on.
func (l located) bytesFrom(off queue.Offset) uint64 { return l.BytesOfLast(l.end - off) }

// after is the offset from which on the ref has about so many bytes less than from an offset on; its end if it has no more.
func (l located) after(off queue.Offset, bytes uint64) queue.Offset {
	if bytes >= l.bytesFrom(off) {
		return l.end
	}
	n := (bytes*uint64(l.Count) + uint64(l.Bytes) - 1) / uint64(l.Bytes)
	return min(off+queue.Offset(n), l.end)
}

// segments goes through the segments of the topic. through is false if the time ran out.
func (v *visit) segments(ctx context.Context, all []*log) (through bool, err error) {
	if v.heirs, err = v.heirsOf(ctx, v.topic); errors.Is(err, errForks) || len(v.lineage) != v.topic.Depth {
		v.busy = true
		return true, nil
	} else if err != nil {
		return false, err
	}
	old, err := v.archived(ctx, all)
	if err != nil {
		return false, err
	}
	if all, err = v.heads(ctx, append(old, all...)); err != nil {
		return false, err
	}
	slices.SortFunc(all, func(a, b *log) int { return cmp.Or(cmp.Compare(a.Epoch, b.Epoch), cmp.Compare(a.ID, b.ID)) })
	defer func() {
		for _, l := range all {
			l.end()
		}
	}()
	if through, err = v.cut(ctx, all); err == nil {
		err = v.raiseStart(ctx, all)
	}
	if err != nil || !through || v.topic.State == record.TopicDeleting {
		return through, err
	}
	if through, err = v.movePayloads(ctx, all); err != nil || !through {
		return false, err
	}
	return true, v.passEmpty(ctx, all)
}

// cut drops messages by their own limits first. If there are still too many bytes the oldest of all segments go.
func (v *visit) cut(ctx context.Context, all []*log) (through bool, err error) {
	limit, total := v.topic.Config.Retention.Bytes, uint64(0)
	for _, l := range all {
		if !v.goOn(ctx) {
			return false, nil
		}
		if err := v.bound(ctx, l); err != nil {
			return false, err
		}
		if err := v.begin(ctx, l); err != nil {
			return false, err
		}
		if total += l.head.Bytes - min(l.head.Bytes, l.below+l.bytes); limit == 0 {
			if err := v.settle(ctx, l); err != nil { // at once, so that a visit that runs out of time has done something
				return false, err
			}
		}
	}
	if limit == 0 {
		return true, nil
	}
	if total > uint64(limit) {
		v.excess = total - uint64(limit)
		if err := v.oldestFirst(ctx, all); err != nil {
			return false, err
		}
	}
	for _, l := range all {
		if !v.goOn(ctx) {
			return false, nil
		}
		if err := v.settle(ctx, l); err != nil {
			return false, err
		}
	}
	return true, nil
}

// settle drops what is to be dropped of a segment.
func (v *visit) settle(ctx context.Context, l *log) error {
	l.end()
	v.holds = v.holds || l.head.Start < l.head.Next
	if l.ref.Ref != nil {
		for _, at := range []queue.Millis{l.ref.MaxExpires, v.topic.Config.Retention.ExpiresAt(l.ref.Ref)} {
			if at != 0 && (v.first == 0 || at < v.first) {
				v.first = at
			}
		}
	}
	follows := slices.ContainsFunc(l.Predecessors, func(id queue.SegmentID) bool { return v.stay[id] })
	v.stay[l.ID] = follows || !l.empty() || !v.lineage.Inherits(l.Epoch)
	switch {
	case l.shared: // raiseStart sees to it
	case l.cut > l.head.Start || l.left || l.below > l.head.Dropped: // what was counted is noted, so that no other visit has to
		if l.archived && l.cut == l.head.Next && v.bounded() {
			v.comeBack(v.now.Add(mostWait))
		}
		return v.drop(ctx, l)
	case follows || !v.spare(l):
	case l.Sealed.Add(emptyLife) <= v.now:
		return v.remove(ctx, l)
	case !v.limited():
		v.comeBack(v.now.Add(mostWait))
	}
	return nil
}

func (l *log) end() {
	if l.stop != nil {
		l.stop()
		l.stop = nil
	}
}

// archived lists the archived segments, and those that a fork inherits.
func (v *visit) archived(ctx context.Context, all []*log) (out []*log, err error) {
	known := make(map[queue.SegmentID]bool, len(all))
	for _, l := range all {
		known[l.ID] = true
	}
	if !slices.ContainsFunc(all, func(l *log) bool {
		return slices.ContainsFunc(l.Predecessors, func(id queue.SegmentID) bool { return !known[id] })
	}) {
		return nil, nil
	}
	for item, err := range meta.Items(ctx, v.Meta, meta.Range{PK: record.ArchivePK(v.topic.ID)}) {
		if err != nil {
			return nil, err
		}
		if seg, ok := item.Record.(*record.ArchivedSegment); ok && !known[seg.ID] {
			out = append(out, &log{Segment: &seg.Segment, version: item.Version, archived: true})
		}
	}
	for seg, err := range v.lineage.Inherited(ctx, v.Meta, "", 0) {
		if err != nil {
			return nil, err
		}
		out = append(out, &log{Segment: &seg.Segment, archived: true})
	}
	return out, nil
}

// heads reads the heads of segments, and leaves out the archived ones that were removed meanwhile.
func (v *visit) heads(ctx context.Context, all []*log) ([]*log, error) {
	found, err := meta.GetEach(ctx, v.Meta, all, func(l *log) meta.Key { return record.HeadKey(l.ID) })
	if err != nil {
		return nil, err
	}
	for i, l := range all {
		if h, ok := found[i].Record.(*record.Head); ok {
			l.stored, l.head = h, v.lineage.Bounded(h, v.topic.Start)
		} else if !l.archived {
			return nil, &queue.Error{Op: "read heads", Subject: record.HeadKey(l.ID).String(), Kind: queue.KindCorrupt, Message: "a segment has no head"}
		}
	}
	return slices.DeleteFunc(all, func(l *log) bool { return l.head == nil }), nil
}

// begin finds out what is to be dropped of a segment, whatever the others have.
func (v *visit) begin(ctx context.Context, l *log) error {
	l.cut, l.below, l.dropped = l.head.Start, l.head.Dropped, make(map[record.DropReason]record.Dropped)
	if l.head.Next == 0 || l.shared && (!v.limited() || l.head.Start == l.head.Next) {
		return nil
	}
	if l.head.Start > 0 && l.below == 0 && v.limited() { // nobody has counted them
		kept := uint64(0)
		for ref, err := range v.refs(ctx, l) {
			if err != nil {
				return err
			}
			kept += ref.bytesFrom(max(l.head.Start, ref.end-queue.Offset(ref.Count)))
		}
		l.below = l.head.Bytes - min(kept, l.head.Bytes)
	}
	l.left = len(l.head.Tail) > 0 && l.head.TailFirst+queue.Offset(l.head.Tail[0].Count) <= l.head.Start
	l.next, l.stop = iter.Pull2(v.refs(ctx, l))
	return v.advance(ctx, l)
}

// pagesAhead is how many pages of a segment are read at once: there may be many segments.
const pagesAhead = 4

// refs gives the refs of a segment that end after its start, from pages and then from the tail.
func (v *visit) refs(ctx context.Context, l *log) iter.Seq2[located, error] {
	return func(yield func(located, error) bool) {
		next := l.head.Start
		each := func(off queue.Offset, refs []record.Ref) bool {
			for i := range refs {
				if off += queue.Offset(refs[i].Count); off > next && (!yield(l.within(&refs[i], off), nil) || off >= l.head.Next) {
					return false
				}
			}
			next = max(next, off)
			return true
		}
		if l.head.TailFirst > 0 {
			pages, err := v.pagesOf(ctx, l)
			if err != nil {
				yield(located{}, err)
				return
			}
			for p, err := range meta.Records[*record.RefPage](ctx, v.Meta, pages) {
				if err != nil {
					yield(located{}, err)
					return
				}
				l.paged = true
				if l.left = l.left || p.Next() <= l.head.Start; p.First >= l.head.TailFirst {
					break // rolled since
				}
				if p.First > next {
					v.busy = true // a compactor has joined pages meanwhile
					return
				}
				if !each(p.First, p.Refs) {
					return
				}
			}
		}
		if next >= l.head.TailFirst {
			each(l.head.TailFirst, l.head.Tail)
		}
	}
}

// pagesOf is the range of a segment's pages, without those that are kept for other topics.
func (v *visit) pagesOf(ctx context.Context, l *log) (meta.Range, error) {
	if !l.shared {
		return record.PagesFrom(l.ID, 0, pagesAhead), nil
	}
	return v.pagesHolding(ctx, l.ID, l.head.Start, pagesAhead)
}

// within is a ref that ends at an offset, without what lies past the end of an inherited segment.
func (l *log) within(r *record.Ref, end queue.Offset) located {
	if end <= l.head.Next {
		return located{r, end}
	}
	part, rest := *r, end-l.head.Next
	part.Count, part.Bytes = r.Count-uint32(rest), r.Bytes-int64(r.BytesOfLast(rest))
	return located{&part, l.head.Next}
}

// advance moves the cut of a segment over all refs that nothing keeps.
func (v *visit) advance(ctx context.Context, l *log) error {
	for {
		if l.ref.Ref == nil {
			ref, err, ok := l.next()
			if err != nil || !ok {
				return err
			}
			l.ref = ref
		}
		reason, err := v.reason(ctx, l)
		if err != nil || reason == "" {
			return err
		}
		v.take(l, reason, l.ref.end)
	}
}

// take moves the cut up to an offset in the ref or at its end.
func (v *visit) take(l *log, reason record.DropReason, end queue.Offset) {
	if l.ref.Dropped() { // by compaction
		l.cut, l.ref = l.ref.end, located{}
		return
	}
	bytes := l.ref.bytesFrom(l.cut)
	if end < l.ref.end {
		bytes -= l.ref.bytesFrom(end)
	}
	v.excess -= min(v.excess, bytes)
	l.bytes += bytes
	was := l.dropped[reason]
	l.dropped[reason] = record.Dropped{Messages: was.Messages + uint64(end-l.cut), Bytes: was.Bytes + bytes}
	if reason == record.DropAge || reason == record.DropBytes {
		l.lost = append(l.lost, record.OffsetRange{Lo: l.cut, Hi: end})
	}
	if l.cut = end; end == l.ref.end {
		l.ref = located{}
	}
}

// reason is why the ref at the cut is dropped; "" if it stays.
func (v *visit) reason(ctx context.Context, l *log) (record.DropReason, error) {
	limits, visible, now := v.topic.Config.Retention, l.ref.VisibleAt(), v.now.Add(-queue.ClockSlack)
	ttl, until := l.ref.MaxExpires, limits.ExpiresAt(l.ref.Ref)
	switch {
	case ttl != 0 && ttl <= now && (until == 0 || ttl <= until):
		if until == 0 || until > now { // otherwise the messages that it replaces are too old, too
			if waits, err := v.awaitsCleaner(ctx, l); err != nil || waits {
				return "", err
			}
		}
		return record.DropExpired, nil
	case until != 0 && until <= now, v.limited() && v.Payloads.Gone(l.ref.Ref, now): // only a topic's own visit counts the loss
		return record.DropAge, nil
	case limits.Consumed > 0 && visible.Add(limits.Consumed) <= v.now:
		if l.consumed == nil {
			off, err := v.consumed(ctx, l)
			if err != nil {
				return "", err
			}
			l.consumed = &off
		}
		if l.ref.end <= *l.consumed {
			return record.DropConsumed, nil
		}
	}
	return "", nil
}

// oldestFirst drops the oldest messages of all segments until there are few enough bytes.
func (v *visit) oldestFirst(ctx context.Context, all []*log) error {
	for v.excess > 0 {
		var first *log
		until := queue.Millis(math.MaxInt64) // when the oldest message of another segment became visible
		for _, l := range all {
			switch at := l.visible(); {
			case l.ref.Ref == nil:
			case first == nil || at < first.visible():
				first, until = l, min(until, first.visible())
			default:
				until = min(until, at)
			}
		}
		if first == nil {
			return nil
		}
		for v.excess > 0 && first.ref.Ref != nil && first.visible() <= until {
			v.take(first, record.DropBytes, first.ref.after(first.cut, v.excess))
			if err := v.advance(ctx, first); err != nil {
				return err
			}
		}
	}
	return nil
}

// visible is when the ref at the cut became visible.
func (l *log) visible() queue.Millis {
	if l == nil || l.ref.Ref == nil {
		return math.MaxInt64
	}
	return l.ref.VisibleAt()
}
