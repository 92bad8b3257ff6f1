package admission

import (
	"maps"

	"github.com/spillway-mq/spillway/internal/core/logview"
)

// Lookahead describes a response to a consumer that claims more messages than it can start at once.
type Lookahead struct {
	// FreeSlots is how many more messages the consumer can start at once. It may be negative.
	FreeSlots int
	// claimed counts the messages of the response, by key.
	claimed map[logview.KeyHash]int
}

// Clone returns an independent copy. l may be nil.
func (l *Lookahead) Clone() *Lookahead {
	if l == nil {
		return nil
	}
	return &Lookahead{FreeSlots: l.FreeSlots, claimed: maps.Clone(l.claimed)}
}

// Add records messages that have been claimed for the response.
func (l *Lookahead) Add(run *logview.Run) {
	if l.claimed == nil {
		l.claimed = make(map[logview.KeyHash]int)
	}
	l.FreeSlots -= run.Len()
	for _, key := range run.Keys {
		l.claimed[key]++
	}
}
