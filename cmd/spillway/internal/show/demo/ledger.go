package demo

import (
	"sync"
	"time"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/data/digest"
)

// entry is a message as its producer created it.
type entry struct {
	producer, sequence int
	body               []byte
}

// ledger records produced and acked messages independently of the queue.
type ledger struct {
	mu   sync.Mutex // guards the fields below
	sent digest.Sum
	got  digest.Sum
	// tracks is indexed by producer, then by sequence number.
	tracks [][]track
	// unexpected counts deliveries that no producer can have sent.
	unexpected uint64
}

// track is the state of one message.
type track struct {
	due      time.Time // zero if not delayed
	produced bool
	acked    uint8
}

func newLedger(producers int) *ledger {
	return &ledger{tracks: make([][]track, producers)}
}

// at returns the track of a message, or nil if its numbers are out of range. The caller must hold mu.
func (l *ledger) at(producer, sequence int) *track {
	const maxSequence = 1 << 30
	if producer < 0 || producer >= len(l.tracks) || sequence < 0 || sequence > maxSequence {
		return nil
	}
	for len(l.tracks[producer]) <= sequence {
		l.tracks[producer] = append(l.tracks[producer], track{})
	}
	return &l.tracks[producer][sequence]
}

func (l *ledger) dueAt(e entry, due time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.at(e.producer, e.sequence).due = due
}

// isEarly reports whether a message arrived before it was due, allowing for rounding to milliseconds.
func (l *ledger) isEarly(e entry, now time.Time) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	t := l.at(e.producer, e.sequence)
	return t != nil && !t.due.IsZero() && now.Before(t.due.Add(-time.Millisecond))
}

func (l *ledger) produced(e entry) {
	var sum digest.Sum
	sum.Add(e.body)
	l.mu.Lock()
	defer l.mu.Unlock()
	l.at(e.producer, e.sequence).produced = true
	l.sent.Merge(sum)
}

// consumed counts a delivery that was acknowledged.
func (l *ledger) consumed(e entry) {
	var sum digest.Sum
	sum.Add(e.body)
	l.mu.Lock()
	defer l.mu.Unlock()
	t := l.at(e.producer, e.sequence)
	if t == nil {
		l.unexpected++
		return
	}
	l.got.Merge(sum)
	if t.acked < 255 {
		t.acked++
	}
}

// balance returns both checksums, the number of messages produced but never acked (lost), and the number acked twice or
// never produced (doubled).
func (l *ledger) balance() (sent, got digest.Sum, lost, doubled uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	doubled = l.unexpected
	for _, tracks := range l.tracks {
		for _, t := range tracks {
			switch {
			case t.produced && t.acked == 0:
				lost++
			case t.acked > 1, t.acked > 0 && !t.produced:
				doubled++
			}
		}
	}
	return l.sent, l.got, lost, doubled
}
