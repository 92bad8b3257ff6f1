package consume

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// A fair subscription looks ahead, and passes over the messages of keys that flood (docs/internals/decisions/0045). What is judged here
// decides only what comes first: no guarantee rests on it.

const (
	// A claim looks further than glance messages if one of them has a key, and further than sample if a key has a tenth of those.
	glance, sample = 10, 100
	// Keys are judged by so many messages at a time. One floods with minFlood of them, if that is a twentieth.
	judged, minFlood = 1000, 20
	// sureFlood is how many of them put a key behind the backlog of another, where both would wait in one line.
	sureFlood = judged / 4
	// maxAhead bounds the messages of a segment that a call looks at, and maxPassedRanges the entries that this adds to a cursor.
	maxAhead, maxPassedRanges = 128 * judged, 2000
	// aheadTime is until when a call reads more than maxRefs for that: a fast store gets through a flood of small batches at once.
	aheadTime = 500 * time.Millisecond
)

// horizon bounds the looking ahead of all plans that one call makes for a segment.
type horizon struct {
	end  queue.Offset
	refs int
}

// lookahead finds the messages that a plan passes over.
type lookahead struct {
	*plan
	reader *scan
	passed []record.OffsetRange
	// quiet counts the other messages, ranges the entries that passed takes in the cursor.
	quiet, ranges int
	// flooding are the keys in passed. waiting are those that head what was passed over before, once asked: nil if nothing was.
	flooding map[keyHash]bool
	waiting  map[keyHash]int
	asked    bool
}

// floods gives messages of flooding keys that were never claimed, as far as it takes to find an answer's worth of others.
func (p *plan) floods(ctx context.Context, h *horizon) ([]record.OffsetRange, error) {
	v, from := p.view, p.cur.Next
	if from < v.start || v.head != nil && v.ahead(from) < max(minFlood, p.messages+1) {
		return nil, nil
	}
	l := lookahead{plan: p, reader: newScan(v, p.c.now, p.limits)}
	suspect, err := l.suspect(ctx)
	if err == nil && suspect {
		err = l.walk(ctx, h)
	}
	if unreadable(err) {
		err = nil // the scan deals with it when it gets there
	}
	return l.passed, err
}

// keysOf gives the keys of the first messages of r that the segment still has without a gap.
func (l *lookahead) keysOf(ctx context.Context, r record.OffsetRange, most int) (all []keyHash, err error) {
	r.Hi = min(r.Hi, r.Lo+queue.Offset(most))
	err = l.reader.eachKey(ctx, []record.OffsetRange{r}, func(first queue.Offset, keys []keyHash) {
		if first == r.Lo+queue.Offset(len(all)) {
			all = append(all, keys...)
		}
	})
	return all, err
}

// tally counts the messages of each key; top is the largest count.
func tally(keys []keyHash) (counts map[keyHash]int, top int) {
	counts = make(map[keyHash]int)
	for _, key := range keys {
		if key != noKey {
			counts[key]++
			top = max(top, counts[key])
		}
	}
	return counts, top
}

// suspect reports whether a flood may come next. Without keys it reads only what the answer is about to need.
func (l *lookahead) suspect(ctx context.Context) (bool, error) {
	rest := record.OffsetRange{Lo: l.cur.Next, Hi: queue.MaxOffset}
	if loc, ok, _, err := l.view.locate(ctx, rest.Lo); err != nil || !ok || l.view.expired(loc.Ref, l.c.now) {
		return false, err
	}
	keys, err := l.keysOf(ctx, rest, min(max(l.messages, 1), glance))
	if err != nil || !slices.ContainsFunc(keys, func(key keyHash) bool { return key != noKey }) {
		return false, err
	}
	keys, err = l.keysOf(ctx, rest, sample)
	_, top := tally(keys)
	return top >= sample/10, err
}

func (l *lookahead) walk(ctx context.Context, h *horizon) error {
	if err := l.view.load(ctx); err != nil {
		return err
	}
	if h.end == 0 {
		h.end = min(l.cur.Next+maxAhead, l.view.head.Next)
	}
	l.flooding = make(map[keyHash]bool)
	for at := l.cur.Next; at < h.end && !l.enough(); {
		left := l.reader.refs
		keys, err := l.keysOf(ctx, record.OffsetRange{Lo: at, Hi: h.end}, judged)
		if err != nil || len(keys) == 0 {
			return err
		}
		noisy, err := l.judge(ctx, keys)
		if err != nil {
			return err
		}
		l.pass(at, keys, noisy)
		at += queue.Offset(len(keys))
		read := left - l.reader.refs
		h.refs += read
		if read > 0 && h.refs >= maxRefs && l.c.s.Clock.Millis().Sub(l.c.now) >= aheadTime || l.ranges >= maxPassedRanges {
			h.end = at
		}
	}
	return nil
}

func (l *lookahead) enough() bool { return l.quiet >= max(l.messages, 1) }

// pass notes the messages of noisy keys among those from first on.
func (l *lookahead) pass(first queue.Offset, keys []keyHash, noisy map[keyHash]bool) {
	for i := 0; i < len(keys) && !l.enough(); i++ {
		if !noisy[keys[i]] {
			l.quiet++
			continue
		}
		if i > 0 && keys[i] != keys[i-1] && (l.c.sub.TracksKeys() || !noisy[keys[i-1]]) {
			l.ranges++
		}
		off := first + queue.Offset(i)
		l.passed = appendRange(l.passed, record.OffsetRange{Lo: off, Hi: off + 1})
	}
}

// judge says which keys flood. Chains take turns, so there a key loses nothing by a wrong guess. Without them a mere burst must not
// get behind another key's backlog.
func (l *lookahead) judge(ctx context.Context, keys []keyHash) (map[keyHash]bool, error) {
	if s := l.c.selector; s.probes() && len(s.ExceptKeys) > 0 {
		return s.excepted(), nil
	}
	counts, top := tally(keys)
	noisy := make(map[keyHash]bool)
	for key, n := range counts {
		switch {
		case n < len(keys)/20, n < minFlood && !l.flooding[key]:
		case l.flooding[key], n >= sureFlood, l.c.sub.TracksKeys():
			noisy[key] = true
		default:
			if err := l.askWaiting(ctx); err != nil {
				return nil, err
			}
			if l.waiting[key] > 0 || l.waiting == nil && len(l.flooding) == 0 && 2*n >= top {
				noisy[key] = true
			}
		}
	}
	maps.Copy(l.flooding, noisy)
	return noisy, nil
}

// askWaiting finds out whose backlog the cursor has, by the next of its messages.
func (l *lookahead) askWaiting(ctx context.Context) error {
	if l.asked {
		return nil
	}
	l.asked = true
	retries := l.cur.Retries
	if l.cur.Leaves.End != 0 {
		q := record.LeavesDue(l.cur.Subscription, l.cur.Segment)
		q.To, q.Limit = retriesDueFrom(), 1
		for due, err := range meta.Records[*record.LeafDue](ctx, l.c.s.Meta, q) {
			if err != nil {
				return err
			}
			leaf, err := l.c.s.firstLeaf(ctx, due.First())
			if err != nil {
				return err
			}
			if leaf != nil && slices.ContainsFunc(leaf.Retries, passedOver) {
				retries = leaf.Retries
				break
			}
		}
	}
	i := slices.IndexFunc(retries, passedOver)
	if i < 0 {
		return nil
	}
	keys, err := l.keysOf(ctx, retries[i].OffsetRange, minFlood)
	l.waiting, _ = tally(keys)
	return err
}

// passedOver reports whether a retry's messages were never delivered, and wait for no time.
func passedOver(r record.Retry) bool { return r.Attempts == 0 && r.NotBefore == 0 }

// oneLine reports whether a subscription passes over floods and has no chains for them. Redeliveries must not wait behind these.
func oneLine(sub *record.Subscription) bool { return sub.Fair && !sub.TracksKeys() }

// retriesDueFrom is the sort key after the LeafDue of all that was passed over.
func retriesDueFrom() string { return (&record.LeafDue{At: 2}).Key().SK }

// retriesDue is when a leaf is due apart from what was passed over; 0 if it has nothing else.
func retriesDue(sub *record.Subscription, leaf *record.Cursor) queue.Millis {
	rest := *leaf
	rest.Retries = slices.DeleteFunc(slices.Clone(leaf.Retries), passedOver)
	return rest.Due(sub)
}
