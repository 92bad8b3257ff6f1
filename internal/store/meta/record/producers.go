package record

import (
	"cmp"
	"slices"
	"strings"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Producers are the idempotent producers that a head remembers, or some of them, in ascending order of their ids, none
// twice. A head shares them with the heads after it, so they are never changed: With and Without copy.
// (An ordered list and not a map, because each commit of a producer copies and encodes all of them.)
type Producers []Producer

// Producer is one idempotent producer that a head remembers.
type Producer struct {
	ID string
	ProducerState
}

// ProducerState is what a segment remembers of an idempotent producer.
type ProducerState struct {
	Sequence uint64 `json:"sequence"`
	// First and Count are the offsets that the last sequence got in this segment. A Count of 0 is a fence:
	// the sequence has no messages here and gets none.
	First queue.Offset `json:"first"`
	Count uint32       `json:"count,omitempty"`
	At    queue.Millis `json:"at"`
}

// ProducerRecord is what a segment remembers of a producer that its head had no room for. The head's own state, if it has one
// again, is newer. The record is put in the transaction that removes the producer from the head, and never deleted before it
// expires.
type ProducerRecord struct {
	Segment queue.SegmentID `json:"segment"`
	ID      string          `json:"id"`
	ProducerState
}

// ProducersPK is the partition of a segment's ProducerRecords.
func ProducersPK(segment queue.SegmentID) string { return "q/" + string(segment) }

// ProducerKey is the key of a ProducerRecord.
func ProducerKey(segment queue.SegmentID, id string) meta.Key {
	return meta.Key{ProducersPK(segment), id}
}

// ProducersOf is the range of the records that Producers.Of picks from, and of few others.
func ProducersOf(segment queue.SegmentID, id string) meta.Range {
	return meta.Range{PK: ProducersPK(segment), From: id, To: id + prefixEndAfterSlash}
}

// Key implements Record.
func (p *ProducerRecord) Key() meta.Key { return ProducerKey(p.Segment, p.ID) }

// Kind implements Record.
func (p *ProducerRecord) Kind() meta.Kind { return meta.KindProducer }

// ExpiresAt implements Expiring.
func (p *ProducerRecord) ExpiresAt() queue.Millis {
	return p.At.Add(queue.ProducerWindow + queue.ClockSlack)
}

// find is the place of id, or where it would be.
func (p Producers) find(id string) (place int, found bool) {
	return slices.BinarySearchFunc(p, id, func(one Producer, id string) int { return cmp.Compare(one.ID, id) })
}

// Get is what is remembered of one producer.
func (p Producers) Get(id string) (ProducerState, bool) {
	if i, found := p.find(id); found {
		return p[i].ProducerState, true
	}
	return ProducerState{}, false
}

// With is p with the state of one producer as given.
func (p Producers) With(id string, state ProducerState) Producers {
	i, found := p.find(id)
	rest := p[i:]
	if found {
		rest = p[i+1:]
	}
	out := make(Producers, 0, i+1+len(rest))
	out = append(append(out, p[:i]...), Producer{id, state})
	return append(out, rest...)
}

// Of are the producer id and the names that are derived from it (ID/...).
func (p Producers) Of(id string) Producers {
	return p.Without(func(one *Producer) bool {
		rest, is := strings.CutPrefix(one.ID, id)
		return !is || rest != "" && rest[0] != '/'
	})
}

// Without is p without those that gone picks; nil if there are none left.
func (p Producers) Without(gone func(*Producer) bool) Producers {
	var out Producers
	for i := range p {
		if !gone(&p[i]) {
			out = append(out, p[i])
		}
	}
	return out
}
