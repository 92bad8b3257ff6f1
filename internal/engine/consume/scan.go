package consume

import (
	"context"

	"github.com/spillway-mq/spillway/internal/engine/segment"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// maxRefs bounds the refs that one scan reads or finds expired. The next scan gets further.
	maxRefs = 1024
	// maxPassed bounds the messages that one scan passes over because of their keys: a message of another key
	// is found if it is no further than this behind the first one that is not done.
	maxPassed = 10_000
)

// limits are what an answer may still take.
type limits struct {
	messages int
	// bytes counts if bounded. The first message is taken however large it is; taken says that there is one.
	bytes   int64
	bounded bool
	taken   bool
	// isolated says that the answer has a piece of a run that was split after a failure, firsts that it has messages
	// whose first delivery expired. The cursor does not say which run a piece is from, and extended messages of a first
	// delivery may be from a run that was split since. So an answer has at most one such piece per segment, and none
	// together with messages whose first delivery expired.
	isolated, firsts bool
	// skipped counts up to maxSkipped.
	skipped int
}

// selection is what a scan selects of one source: a due entry of the cursor or, if due is nil, messages that were
// never claimed.
type selection struct {
	due *due
	// limit is how many more messages may be selected.
	limit int
	runs  []run
	// gone are messages that have expired or were truncated.
	gone  []record.OffsetRange
	count int
	// next is where messages that were never claimed go on, if that is after all that was selected.
	next queue.Offset
}

// scan selects messages of one segment that may be delivered now, within limits.
type scan struct {
	limits
	view *view
	now  queue.Millis
	// filter is what messages have to match; skippedIn is the last ref with one that did not.
	filter    queue.HeaderFilter
	skippedIn *record.Ref
	// except and from are for a Selector: messages with these keys, or below that offset, are passed over.
	except map[keyHash]bool
	from   queue.Offset
	// sub is set if messages wait for others of their key. blocked then counts, by key, those in flight, passed over or selected: at
	// perKey the rest waits.
	sub     *record.Subscription
	blocked map[keyHash]int
	perKey  int
	// chained are the segments whose chains count, too; counted are the keys that were looked up there.
	chained []queue.SegmentID
	counted map[keyHash]bool
	// firstInFlight has the lowest offset in flight of each key, and quota the groups to select from. Both are for FIFO claims.
	firstInFlight map[keyHash]queue.Offset
	quota         *groupQuota

	// reserve and reservedBytes are what redeliveries leave to other messages.
	reserve       int
	reservedBytes int64
	// room is how many more messages may be in flight. A redelivery after an expired claim may take the place of
	// others that expired: replaceable is room plus all of those. It matters where more are in flight than
	// the limit allows, because it was lowered or because several claims found room at the same time.
	room, replaceable int
	// refs and passes count down from maxRefs and maxPassed. wave is how many refs to read at once for their keys.
	refs, passes, wave int

	// filled: nothing more fits into the answer. reserved, full: messages were left because of the reserve, of room.
	filled, reserved, full bool

	// selections are those that have something, in the order of their first message.
	selections []*selection
}

func newScan(v *view, now queue.Millis, l limits) *scan {
	return &scan{
		limits: l, view: v, now: now, room: l.messages, replaceable: l.messages, refs: maxRefs, passes: maxPassed, wave: 1,
	}
}

func (k *scan) over() bool { return k.filled || k.refs <= 0 || k.passes <= 0 || k.spent() }

// through selects messages of r for s; nil selects none. Where order is kept the keys of all others in r are blocked.
// next is where it ended: at the end of r, of the segment, or where the limits were reached.
func (k *scan) through(ctx context.Context, s *selection, r record.OffsetRange) (next queue.Offset, err error) {
	if k.blocked == nil {
		r.Lo = max(r.Lo, k.from)
	}
	for r.Lo < r.Hi && !k.over() && (k.blocked != nil || k.allowed(s) > 0) {
		loc, ok, gone, err := k.view.locate(ctx, r.Lo)
		if ok && k.view.bounded {
			r.Hi = min(r.Hi, k.view.head.Next) // a fork may end within a ref
		}
		switch {
		case gone:
			r.Lo = k.drop(s, record.OffsetRange{Lo: r.Lo, Hi: min(r.Hi, k.view.start)})
		case err != nil || !ok:
			return r.Lo, err
		case k.view.expired(loc.Ref, k.now):
			k.refs--
			passed := record.OffsetRange{Lo: r.Lo, Hi: min(r.Hi, loc.End())}
			k.view.noteAged(loc.Ref, passed)
			r.Lo = k.drop(s, passed)
		default:
			from := r.Lo
			if r.Lo, err = k.ref(ctx, s, loc, r); err != nil || r.Lo == from { // too large for its share
				return r.Lo, err
			}
		}
	}
	return r.Lo, nil
}

// keepsApart reports whether d may only be delivered in another answer.
func (k *scan) keepsApart(d *due) bool {
	if d.alone() {
		return k.isolated || k.firsts
	}
	return d.claim != nil && k.isolated
}

// ref goes through the messages of the ref at the start of r, and says how far it came.
func (k *scan) ref(ctx context.Context, s *selection, loc segment.Located, r record.OffsetRange) (next queue.Offset, err error) {
	within := record.OffsetRange{Lo: r.Lo, Hi: min(r.Hi, loc.End())}
	var keys []keyHash
	filters := s != nil && len(k.filter) > 0
	if filters {
		within.Hi = min(within.Hi, within.Lo+maxMatched)
	}
	if k.blocked == nil && !filters && k.except == nil {
		k.refs--
	} else if keys, err = k.keys(ctx, loc, within, r.Hi); err != nil {
		return r.Lo, err
	}
	read := keys
	if k.blocked == nil {
		keys = nil // they were asked for because that reads the next indexes, several at a time
	}
	var recs []rec
	exact := filters || loc.Ref.Count > 1 && (loc.Ref.PartlyExpired(k.now) || k.bounded && loc.Ref.Bytes > k.budget(s))
	if exact {
		if recs, err = k.view.records(ctx, loc, within); err != nil {
			return r.Lo, err
		}
	}
	bytes := loc.Ref.Bytes // counted once for all that is selected of the ref, unless exact
	off := within.Lo
	for i := 0; off < within.Hi && !k.over(); i++ {
		one := run{seg: k.view.id, loc: loc, OffsetRange: record.OffsetRange{Lo: off, Hi: off + 1}}
		if recs != nil {
			if e := recs[i].expires; e != 0 && e <= k.now {
				off = k.drop(s, one.OffsetRange)
				continue
			}
			if filters && !matches(k.filter, loc.Ref, &recs[i]) {
				off = k.skip(s, &one)
				continue
			}
			bytes = recs[i].bytes
		} else if exact { // the index cannot be read, and neither can the messages: deliver deals with that
			bytes, one.unfiltered = loc.Ref.Bytes/int64(loc.Ref.Count), filters
		}
		k.blockBehindInFlight(keys, i, off)
		if k.passUnselected(read, i, off) {
			off++
			continue
		}
		if err := k.blockChains(ctx, keys, i); err != nil {
			return off, err
		}
		if keys == nil {
			fits := k.fit(s, bytes)
			if fits == 0 {
				return off, nil
			}
			if !exact && k.except == nil {
				one.Hi = min(within.Hi, off+queue.Offset(fits))
			}
		} else if one.keys = keys[i : i+1]; k.isBlocked(keys[i]) || !k.quota.allows(chainNumber(keys[i], off)) || k.fit(s, bytes) == 0 {
			k.block(one.keys)
			k.passes--
			off++
			continue
		}
		one.bytes, bytes = bytes, 0
		k.add(s, one)
		off = one.Hi
	}
	return off, nil
}

// budget is how many bytes s may still take.
func (k *scan) budget(s *selection) int64 {
	if k.redelivers(s) {
		return k.bytes - k.reservedBytes
	}
	return k.bytes
}

// redelivers reports whether s has redeliveries. Where order is kept, messages that were only passed over are due, too.
func (k *scan) redelivers(s *selection) bool {
	return s != nil && s.due != nil && (s.due.attempts > 0 || k.blocked == nil)
}

// allowed is how many messages may be selected for s, whatever their size. It notes what keeps others back.
func (k *scan) allowed(s *selection) int {
	if s == nil {
		return 0
	}
	n, room := min(k.messages, s.limit), k.room
	if s.due != nil && s.due.claim != nil {
		room = k.replaceable
	}
	if k.redelivers(s) {
		k.reserved = k.reserved || n > 0 && k.messages <= k.reserve
		n = min(n, k.messages-k.reserve)
	}
	switch {
	case n <= 0:
		return 0
	case room <= 0:
		k.full = true
		return 0
	}
	return min(n, room)
}

// fit is allowed for messages of which the first has the given size.
func (k *scan) fit(s *selection, bytes int64) int {
	n, budget := k.allowed(s), k.budget(s)
	if n == 0 || !k.bounded || !k.taken || bytes <= budget {
		return n
	}
	k.filled = budget == k.bytes
	k.reserved = k.reserved || !k.filled
	return 0
}

// use notes that something of s is selected.
func (k *scan) use(s *selection) {
	if len(s.runs)+len(s.gone) > 0 {
		return
	}
	k.selections = append(k.selections, s)
	if s.due != nil && s.due.claim != nil {
		k.room += s.due.count
	}
}

// drop marks messages as done that have expired or were truncated. With a nil s they stay as they are, and block no key.
// It returns r.Hi.
func (k *scan) drop(s *selection, r record.OffsetRange) queue.Offset {
	if s != nil {
		k.use(s)
		s.gone = appendRange(s.gone, r)
	}
	return r.Hi
}

func (k *scan) add(s *selection, r run) {
	k.use(s)
	n := r.Len()
	k.messages -= n
	k.room -= n
	k.replaceable -= n
	k.bytes -= r.bytes
	s.limit -= n
	s.count += n
	if k.sub != nil && k.sub.MaxInFlightPerKey > 0 && r.keys[0] != noKey {
		k.blocked[r.keys[0]]++
	}
	k.taken, k.filled, k.wave = true, k.messages <= 0, 1
	if k.quota != nil && k.quota.use(chainNumber(r.keys[0], r.Lo)) {
		k.filled = true
	}
	if !k.redelivers(s) {
		k.reserve = max(0, k.reserve-n)
		k.reservedBytes = max(0, k.reservedBytes-r.bytes)
	}
	if d := s.due; d != nil {
		k.isolated = k.isolated || d.alone()
		k.firsts = k.firsts || d.claim != nil && !d.alone()
	}
	if i := len(s.runs) - 1; i >= 0 && s.runs[i].loc.Ref == r.loc.Ref && s.runs[i].Hi == r.Lo && s.runs[i].unfiltered == r.unfiltered {
		last := &s.runs[i]
		last.Hi = r.Hi
		last.bytes += r.bytes
		last.keys = append(last.keys, r.keys...)
		return
	}
	s.runs = append(s.runs, r)
}

// isBlocked reports whether a message has to wait for an earlier one of its key.
func (k *scan) isBlocked(key keyHash) bool {
	return k.blocked[key] >= k.perKey
}

func (k *scan) block(keys []keyHash) {
	for _, key := range keys {
		if key != noKey {
			k.count(key, 1)
		}
	}
}

// count notes n unfinished messages of a key that are not for this answer. Where order is kept, one blocks it.
func (k *scan) count(key keyHash, n int) {
	if k.sub.OrderedByKey() {
		n = k.perKey
	}
	k.blocked[key] += n
}
