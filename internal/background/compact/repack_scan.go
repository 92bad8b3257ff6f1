package compact

import (
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// maxRefDistance bounds the size of the page records between two consecutive refs to one object. A merge stays within it,
// and objects that exceed it are repacked. So a drop can affect only the objects that have a ref this close to the start.
const maxRefDistance = maxPageRangeBytes

// markChanges marks the refs that break the rule, among those that were appended or affected by a drop since before.
func (sr *segmentRepack) markChanges(ctx context.Context, before repackProgress) error {
	last := sr.readable[len(sr.readable)-1]
	unchecked := before.next <= last.Lo
	var scans []refScan
	if before.next < last.Lo || !slices.Equal(sr.readable, before.readable) || unchecked && before.next < sr.head.Next {
		// The page before the start may be a tail that an earlier call has rolled, and that no retention pass knows of.
		from := max(sr.readable[0].Lo, 1) - 1
		for _, r := range sr.readable {
			scans = append(scans, refScan{OffsetRange: r, from: from, onlyStart: r == last && !unchecked})
			from = r.Hi
		}
	}
	if !unchecked && before.next < sr.head.Next {
		scans = append(scans, refScan{OffsetRange: record.OffsetRange{Lo: before.next, Hi: last.Hi}, from: before.next, resumed: true})
	}
	for _, scan := range scans {
		scan.segmentRepack = sr
		if err := scan.run(ctx); err != nil {
			return err
		}
	}
	slices.Sort(sr.marked)
	sr.marked = slices.Compact(sr.marked)
	return nil
}

// refScan counts the messages that each object has in a readable range. If a concurrent merge makes it miss some, it only
// causes a needless copy.
type refScan struct {
	*segmentRepack
	record.OffsetRange
	// from is where the scan begins. It marks the unreadable refs from there to the range.
	from queue.Offset
	// onlyStart limits the scan to the objects that have a ref within maxRefDistance of the start of the range.
	onlyStart bool
	// resumed is set if the range begins where an earlier scan ended. A merge may have joined both sides since, so merged
	// objects are not counted. They break the rule only after a drop.
	resumed bool
	// position is the size of the page records so far, and lastCounted the position of the last counted ref.
	position, lastCounted int
	incomplete            map[objectShare]*shareCount
}

// objectShare identifies the messages that Ref.Total counts.
type objectShare struct {
	object
	reference record.RefID
}

// shareCount has the refs to an objectShare that a scan has found.
type shareCount struct {
	offsets  []queue.Offset
	messages uint32
	position int
}

func (sc *refScan) run(ctx context.Context) error {
	sc.incomplete = make(map[objectShare]*shareCount)
	if err := sc.scanRefs(ctx); err != nil {
		return err
	}
	for _, share := range sc.incomplete {
		sc.marked = append(sc.marked, share.offsets...)
	}
	return nil
}

func (sc *refScan) scanRefs(ctx context.Context) error {
	next := sc.from
	if end := min(sc.Hi, sc.head.TailFirst); next < end {
		for item, err := range sc.pages(ctx, sc.head.Segment, next, end) {
			if err != nil {
				return err
			}
			if item.page.First > max(next, sc.Lo) {
				return errPagesChanged(sc.head.Segment)
			}
			if err := sc.addRefs(ctx, item.page); err != nil {
				return err
			}
			next = item.page.Next()
			if next > sc.Lo {
				sc.position += item.size
			}
			if sc.pastStart() && (len(sc.incomplete) == 0 || sc.position-sc.lastCounted > maxRefDistance) {
				return nil
			}
		}
	}
	if sc.Hi <= sc.head.TailFirst {
		return nil
	}
	return sc.addRefs(ctx, sc.head)
}

func (sc *refScan) pastStart() bool { return sc.onlyStart && sc.position > maxRefDistance }

func (sc *refScan) addRefs(ctx context.Context, r meta.Record) error {
	for ref := range record.RefsIn(r) {
		if err := sc.addRef(ctx, ref.Offset, ref.Ref); err != nil {
			return err
		}
	}
	return nil
}

func (sc *refScan) addRef(ctx context.Context, first queue.Offset, r *record.Ref) error {
	readable := sc.readable.count(first, r.Count)
	switch {
	case readable == 0:
		sc.marked = append(sc.marked, first)
	case first >= sc.Hi || first+queue.Offset(r.Count) <= sc.Lo || !sc.canCopy(r):
	case r.BorrowsObject():
		sc.marked = append(sc.marked, first)
	case readable < r.Count:
		erased, err := sc.isErased(ctx, first, r)
		if err != nil {
			return err
		}
		if erased {
			sc.count(first, r)
		} else {
			sc.marked = append(sc.marked, first)
		}
	case !sc.resumed || !isMerged(r.Object):
		sc.count(first, r)
	}
	return nil
}

// count adds a ref's messages to its object, and forgets the object once all its messages were found.
func (sc *refScan) count(first queue.Offset, r *record.Ref) {
	key := objectShare{object{r.Object, r.Inline}, r.Reference}
	share := sc.incomplete[key]
	if share == nil {
		if r.Count == r.Total || sc.pastStart() {
			return
		}
		share = &shareCount{position: sc.position}
		sc.incomplete[key] = share
	}
	if sc.position-share.position <= maxRefDistance {
		share.messages += r.Count
	}
	share.offsets = append(share.offsets, first)
	share.position, sc.lastCounted = sc.position, sc.position
	if share.messages == r.Total {
		delete(sc.incomplete, key)
	}
}

// isErased reports whether the unreadable messages of a ref are already empty. It reports false for a damaged batch.
func (sc *refScan) isErased(ctx context.Context, first queue.Offset, r *record.Ref) (bool, error) {
	index, _, err := sc.Log.Index(ctx, r)
	if queue.Is(err, queue.KindCorrupt) {
		return false, nil
	}
	if err != nil {
		return false, ignoreNotFound(err)
	}
	for _, e := range index.EntriesOf(int(r.First), int(r.Count)) {
		if sc.readable.count(first, 1) == 0 && (e.BodyLen > 0 || len(e.Key) > 0 || len(e.Headers) > 0) {
			return false, nil
		}
		first++
	}
	return true, nil
}

// canCopy reports whether a ref's messages can be repacked. These are not:
//   - an uploaded body, which shares its object with no other body
//   - a ref without a Total, because its old bytes could not be released
//   - a payload record that the store deletes by itself
//   - a part of an uploaded batch that is too large to hold in memory
func (s *Service) canCopy(r *record.Ref) bool {
	return r.Kind == record.RefBatch && r.Total > 0 && s.Payloads.GoneAt(r) == 0 && r.Bytes <= maxRewriteBytes
}
