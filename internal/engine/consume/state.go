package consume

import (
	lru "github.com/hashicorp/golang-lru/v2"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// cursorID names a cursor.
type cursorID struct {
	sub queue.SubscriptionID
	seg queue.SegmentID
}

// knowledge caches facts about segments and cursors that stay true. Safe for concurrent use.
type knowledge struct {
	segments *lru.Cache[queue.SegmentID, seen]
	// drained are the cursors of sealed segments that have nothing left: they are not read again.
	drained *lru.Cache[cursorID, struct{}]
	// leaves are the newest Leaves.End seen of cursors: what they moved to leaves stays there.
	leaves *lru.Cache[cursorID, queue.Offset]
	// inLeaves are counts of messages in flight.
	inLeaves *lru.Cache[cursorID, counted]
	// leavesFirst are the cursors at which the next FIFO claim begins with the leaves. It is a hint for fairness, not a fact.
	leavesFirst *lru.Cache[cursorID, struct{}]
}

// seen is what a segment's head said when it was last read, at at.
type seen struct {
	start queue.Offset
	at    queue.Millis
}

// maxKnown bounds each of the caches; a missing entry costs a read.
const maxKnown = 20_000

func newKnowledge() *knowledge {
	segments, _ := lru.New[queue.SegmentID, seen](maxKnown)
	drained, _ := lru.New[cursorID, struct{}](maxKnown)
	leaves, _ := lru.New[cursorID, queue.Offset](maxKnown)
	inLeaves, _ := lru.New[cursorID, counted](maxKnown)
	leavesFirst, _ := lru.New[cursorID, struct{}](maxKnown)
	return &knowledge{segments, drained, leaves, inLeaves, leavesFirst}
}

// split notes how far a cursor has moved what is not done to leaves, and gives the furthest known.
func (k *knowledge) split(id cursorID, end queue.Offset) queue.Offset {
	if known, _ := k.leaves.Get(id); known >= end {
		return known
	}
	k.leaves.Add(id, end)
	return end
}

func (k *knowledge) see(h *record.Head, at queue.Millis) {
	old := k.seen(h.Segment)
	k.segments.Add(h.Segment, seen{max(old.start, h.Start), max(old.at, at)})
}

func (k *knowledge) seen(id queue.SegmentID) seen {
	s, _ := k.segments.Get(id)
	return s
}

// drain notes that a cursor is drained; it reports whether that was not known.
func (k *knowledge) drain(id cursorID) bool {
	known, _ := k.drained.ContainsOrAdd(id, struct{}{})
	return !known
}

func (k *knowledge) isDrained(id cursorID) bool { return k.drained.Contains(id) }

// adopt adds the drained segments of a subscription's record, unless it has the newest of them.
func (k *knowledge) adopt(sub *record.Subscription) {
	if n := len(sub.Drained); n == 0 || k.isDrained(cursorID{sub.ID, sub.Drained[n-1]}) {
		return
	}
	for _, seg := range sub.Drained {
		k.drain(cursorID{sub.ID, seg})
	}
}
