package consume

import (
	"context"
	"sort"

	"github.com/spillway-mq/spillway/internal/engine/segment"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// view finds the refs of one segment for one call. It reads the head at most once, and not at all
// if only pages are needed and the head was read a moment ago. Not safe for concurrent use.
type view struct {
	s   *Service
	m   *topics.Map
	id  queue.SegmentID
	now queue.Millis
	// keeps is what the topic keeps: its age counts by the clock, however late the compactor is.
	keeps record.Retention
	// aged are the messages that scans have passed over because of the retention age.
	aged []record.OffsetRange
	// If selective, messages that were redriven for another than reader are left out.
	reader    string
	selective bool

	// head is as the topic sees it. bounded says that nothing can be read without it: the segment is inherited, or all of it truncated.
	head    *record.Head
	bounded bool
	// refs are those of the tail or page that was used last.
	refs []segment.Located
	// start is the first offset that is known to be readable.
	start queue.Offset
}

func (s *Service) view(m *topics.Map, seg *record.Segment, now queue.Millis) *view {
	v := &view{s: s, m: m, id: seg.ID, now: now, keeps: m.Topic.Config.Retention}
	start := m.Topic.Start.At(seg.ID, seg.Epoch).Offset
	if v.bounded = start == queue.MaxOffset || m.Inherits(seg.Epoch); !v.bounded {
		v.start = max(start, s.known.seen(seg.ID).start)
	}
	return v
}

// expired reports whether no message of a ref is readable any more, or ever was for this reader.
func (v *view) expired(ref *record.Ref, now queue.Millis) bool {
	return v.s.Payloads.Unreadable(ref, now) || v.keeps.Expired(ref, now) || v.foreign(ref)
}

// skipOld moves start over the messages that are too old by the clock, for counts. The head has been read.
func (v *view) skipOld(ctx context.Context) error {
	if v.keeps.Age == 0 || v.start >= v.head.Next {
		return nil
	}
	loc, ok, err := v.s.refAt(ctx, v, v.start)
	if err != nil || !ok || !v.keeps.Expired(loc.Ref, v.now) {
		return err
	}
	for loc, err := range v.s.Log.Since(ctx, v.head, v.now.Add(-v.keeps.Age)) {
		if err != nil {
			return err
		}
		if !v.keeps.Expired(loc.Ref, v.now) {
			v.start = max(v.start, min(loc.Offset, v.head.Next))
			return nil
		}
	}
	v.start = v.head.Next
	return nil
}

// load reads the head unless it was read.
func (v *view) load(ctx context.Context) error {
	if v.head != nil {
		return nil
	}
	h, err := v.s.Log.Head(ctx, v.id)
	if err != nil {
		return err
	}
	v.s.known.see(h, v.now)
	v.head = v.m.VisibleHead(h)
	v.start = max(v.start, v.head.Start)
	return nil
}

// reset forgets what was read.
func (v *view) reset() { v.head, v.refs = nil, nil }

// at finds the ref that has the message at off, which is not below start; ok is false at or past the end of the segment.
func (v *view) at(ctx context.Context, off queue.Offset) (loc segment.Located, ok bool, err error) {
	if v.head == nil {
		fresh := v.now.Sub(v.s.known.seen(v.id).at) < headMaxAge
		if !fresh || v.bounded || off >= v.s.Log.TailFirst(v.id) {
			if err := v.load(ctx); err != nil {
				return segment.Located{}, false, err
			}
		}
	}
	if v.head != nil && (off >= v.head.Next || v.bounded && off < v.start) {
		return segment.Located{}, false, nil
	}
	if loc, ok = find(v.refs, off); ok {
		return loc, true, nil
	}
	if v.head != nil && off >= v.head.TailFirst {
		v.refs = segment.TailOf(v.head)
	} else if v.refs, err = v.s.Log.PageRefs(ctx, v.id, off); err != nil {
		return segment.Located{}, false, err
	}
	loc, ok = find(v.refs, off)
	return loc, ok, nil
}

// ahead is about how many messages there are from off on, as far as at has looked; never negative.
func (v *view) ahead(off queue.Offset) int {
	end := off
	switch {
	case v.head != nil:
		end = v.head.Next
	case len(v.refs) > 0:
		end = v.refs[len(v.refs)-1].End()
	}
	return int(max(end, off) - off)
}

func find(refs []segment.Located, off queue.Offset) (segment.Located, bool) {
	i := sort.Search(len(refs), func(i int) bool { return refs[i].End() > off })
	if i == len(refs) || refs[i].Offset > off {
		return segment.Located{}, false
	}
	return refs[i], true
}

// following are the refs from off on that were read together with the one that at found last.
func (v *view) following(off queue.Offset) []segment.Located {
	return v.refs[sort.Search(len(v.refs), func(i int) bool { return v.refs[i].End() > off }):]
}

// locate is at for an offset that may have been truncated: then gone is set.
func (v *view) locate(ctx context.Context, off queue.Offset) (loc segment.Located, ok, gone bool, err error) {
	if off >= v.start {
		if loc, ok, err = v.at(ctx, off); queue.Is(err, queue.KindCorrupt) {
			// The page may be gone because of a truncation, perhaps since the head was read: only a new read tells.
			old := v.head
			if v.head = nil; v.load(ctx) != nil {
				v.head = old
			}
		}
	}
	if off < v.start { // perhaps as the head says that was read just now
		return segment.Located{}, false, true, nil
	}
	return loc, ok, false, err
}

// rec is what the index of a batch says of a message.
type rec struct {
	bytes   int64
	expires queue.Millis
	slot    queue.Slot
	key     keyHash
	headers batch.Headers
}

// records reads what a ref's index says of its messages r; nil if it will never be readable.
func (v *view) records(ctx context.Context, loc segment.Located, r record.OffsetRange) ([]rec, error) {
	list, moved, err := v.s.records(ctx, loc, r)
	if moved {
		v.refs = nil
	}
	return list, err
}

// records is view.records; moved says that a compactor has moved the ref's bytes since its page was read.
func (s *Service) records(ctx context.Context, loc segment.Located, r record.OffsetRange) (list []rec, moved bool, err error) {
	if ref := loc.Ref; ref.Kind == record.RefPayload {
		return []rec{{ref.Bytes, ref.MinExpires, ref.Slot, hashKey(ref.Key), nil}}, false, nil
	}
	idx, loc, moved, err := s.index(ctx, loc)
	if idx == nil {
		return nil, moved, err
	}
	one := run{loc: loc, OffsetRange: r}
	list = make([]rec, 0, r.Len())
	for _, e := range idx.EntriesOf(int(one.first()), r.Len()) {
		list = append(list, rec{e.BodyLen, expiryOf(loc.Ref, &e.Record), e.Slot, hashKey(e.Key), e.Headers})
	}
	if len(list) != r.Len() {
		return nil, moved, nil // the ref points outside its batch
	}
	return list, moved, nil
}

// index reads the index of a batch ref, wherever that is now; nil if it will never be readable.
func (s *Service) index(ctx context.Context, loc segment.Located) (_ *batch.Index, now segment.Located, moved bool, _ error) {
	idx, _, err := s.Log.Index(ctx, loc.Ref)
	if queue.Is(err, queue.KindNotFound) {
		if loc, moved, _ = s.Log.Relocate(ctx, loc); moved {
			idx, _, err = s.Log.Index(ctx, loc.Ref)
		}
	}
	if unreadable(err) {
		return nil, loc, moved, nil
	}
	return idx, loc, moved, err
}

// unreadable reports whether an error of reading a payload will stay: the bytes are gone or damaged.
func unreadable(err error) bool {
	switch queue.KindOf(err) {
	case queue.KindNotFound, queue.KindCorrupt, queue.KindInvalid:
		return true
	default:
		return false
	}
}

// expiryOf is when a record of ref expires; 0 for never. If all messages of a ref expire at the same time the ref counts
// and not the record's ttl: so a dead letter outlives its ttl.
func expiryOf(ref *record.Ref, rec *batch.Record) queue.Millis {
	if ref.MinExpires == ref.MaxExpires {
		return ref.MinExpires
	}
	return segment.ExpiryOf(ref, rec)
}

// run is consecutive messages of one ref.
type run struct {
	seg queue.SegmentID
	loc segment.Located
	record.OffsetRange
	// bytes is the length of the bodies, or more where that was good enough.
	bytes int64
	// keys has the key of each message where the subscription keeps them in order; nil elsewhere.
	keys []keyHash
	// unfiltered: the index could not be read for the filter, so the run counts as unreadable.
	unfiltered bool
}

// first is the batch record of the first message.
func (r *run) first() uint32 {
	return r.loc.Ref.First + uint32(r.Lo-r.loc.Offset)
}

func (r *run) count() uint32 { return uint32(r.Hi - r.Lo) }
