package segment

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Every commit writes the whole head again, so a roll leaves only the latest producers in it and moves the others to records
// (docs/internals/decisions/0019).

const (
	defaultProducers = 32
	// maxLeaving bounds the producers that leave a head with one roll: its transaction also has the page, the trim and a work
	// record. The next rolls take the rest.
	maxLeaving = meta.MaxTransactOps - 3
	// maxMoved bounds the producers of sealed segments that are kept; losing one costs a query.
	maxMoved = 10_000
	// freshHead is how long a head is taken for the current one. Others may roll it in the meantime, which costs a refused
	// append.
	freshHead = 50 * time.Millisecond
)

// seenHead is a head and when it was seen.
type seenHead struct {
	*record.Head
	at queue.Millis
}

// movedOf names what had been moved of a producer when a sealed head's tail began at an offset.
type movedOf struct {
	segment   queue.SegmentID
	tailFirst queue.Offset
	producer  string
}

// noteMoved remembers the head for lookAhead.
func (l *Log) noteMoved(head *record.Head) {
	if head.ProducersEvicted {
		l.moving.Add(head.Segment, seenHead{head, l.clock.Millis()})
	}
}

// leaving picks the producers that leave head when its whole tail is rolled, and which of these are moved to records: idle ones
// are forgotten, and of the others the oldest are moved. Markers are never moved. A fence behind the last message stays, because
// the tail will not begin after it.
func (l *Log) leaving(head *record.Head, now queue.Millis) (leave, moved record.Producers) {
	horizon := now.Add(-queue.ProducerWindow)
	for _, p := range head.Producers {
		switch {
		case p.First >= head.Next:
		case p.At < horizon:
			leave = append(leave, p)
		case !record.IsRetryMarker(p.ID):
			moved = append(moved, p)
		}
	}
	slices.SortFunc(moved, func(a, b record.Producer) int { return cmp.Compare(a.First, b.First) })
	moved = moved[:min(max(0, len(moved)-l.producers), maxLeaving)]
	leave = append(leave[:min(len(leave), maxLeaving-len(moved))], moved...)
	slices.SortFunc(leave, func(a, b record.Producer) int { return cmp.Compare(a.ID, b.ID) })
	return leave, moved
}

// lookAhead looks the producer up before the first attempt if the head is known to have moved producers, and not known to have
// this one.
func (t *try) lookAhead(ctx context.Context) (Committed, bool, error) {
	if t.commit.Producer == nil {
		return Committed{}, false, nil
	}
	last, ok := t.log.moving.Get(t.op.Segment)
	if !ok {
		return Committed{}, false, nil
	}
	if _, known := last.Producers.Get(t.commit.Producer.ID); known {
		return Committed{}, false, nil
	}
	if t.log.clock.Millis().Sub(last.at) > freshHead {
		last.Head = nil
	}
	return t.look(ctx, last.Head)
}

// lookUp finds out whether the segment has the producer's sequence, given its head. A producer that is not in the head may have
// a record. SeenFrom then holds the append to what was read: had the producer appended after head was read, and left the head
// again, the tail would begin after that append.
func (t *try) lookUp(ctx context.Context, head *record.Head) (Committed, bool, error) {
	t.op.SeenFrom = nil
	last, known := head.Producers.Get(t.commit.Producer.ID)
	if !known && head.ProducersEvicted {
		record, _, err := meta.Fetch[*record.ProducerRecord](ctx, t.log.meta, record.ProducerKey(head.Segment, t.commit.Producer.ID))
		switch {
		case err == nil:
			if record.ExpiresAt() > t.log.clock.Millis() { // DynamoDB deletes it up to days later
				last = record.ProducerState
			}
		case !queue.Is(err, queue.KindNotFound):
			return Committed{}, false, err
		}
		seen := head.Next
		t.op.SeenFrom = &seen
	}
	if last.Sequence < t.commit.Producer.Number {
		return Committed{}, false, nil
	}
	done, err := t.repeated(last, nil)
	return done, err == nil, err
}

// ProducersOf is what a segment remembers of a producer and the names that are derived from it (meta.Producers.Of), in its head
// and in records. Of a sealed segment it is read only once.
func (l *Log) ProducersOf(ctx context.Context, head *record.Head, id string) (record.Producers, error) {
	all := head.Producers.Of(id)
	if !head.ProducersEvicted {
		return all, nil
	}
	key := movedOf{head.Segment, head.TailFirst, id}
	moved, ok := l.moved.Get(key)
	if !ok {
		for record, err := range meta.Records[*record.ProducerRecord](ctx, l.meta, record.ProducersOf(head.Segment, id)) {
			if err != nil {
				return nil, err
			}
			moved = moved.With(record.ID, record.ProducerState)
		}
		if moved = moved.Of(id); head.Sealed {
			l.moved.Add(key, moved)
		}
	}
	for _, p := range moved {
		if _, newer := all.Get(p.ID); !newer {
			all = all.With(p.ID, p.ProducerState)
		}
	}
	return all, nil
}
