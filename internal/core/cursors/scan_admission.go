package cursors

import (
	"context"

	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Admission is a rule that decides whether a message which is due may be delivered now. A message that a rule holds back
// stays unfinished, and a later scan asks again. Package admission has the rules.
//
// A rule belongs to one scan. It may read the stores, but must change nothing outside the scan, because the caller may
// discard the result.
type Admission interface {
	// Withheld returns the first run within r that the rule holds back as a whole, or an empty range. The scan does not
	// read such a run unless it is sequential, and the cursor moves past it.
	Withheld(r record.OffsetRange) record.OffsetRange
	// Admit decides about one message. It is called only if the rules that were added earlier have admitted the message.
	Admit(ctx context.Context, m Message) (bool, error)
	// Observe tells the rule of a sequential scan whether a message was selected or left behind, for whatever reason.
	Observe(off queue.Offset, key logview.KeyHash, selected bool)
}

// Message is a message that a scan is about to select.
type Message struct {
	Offset queue.Offset
	// Keys has the message's key, followed by those of the next messages in its batch, so that a rule can look up several
	// keys at once.
	Keys []logview.KeyHash
	// Selection would receive the message, and Bytes is its charge; see Scanner.Fitting.
	Selection *Selection
	Bytes     int64
}

// Detail is how closely a scan looks at messages. More detail costs more reads, so a scan uses the least that its rules
// need.
type Detail int

const (
	// Offsets selects whole runs from the refs alone. Only Admission.Withheld is called.
	Offsets Detail = iota
	// Keys reads the key of each message that could be selected, and calls Admission.Admit.
	Keys
	// Sequential also reads the keys of the messages that cannot be selected, and calls Admission.Observe. It is for rules
	// that depend on earlier messages. The caller must scan all unfinished messages, in offset order.
	Sequential
)

// AddRule makes the scan select only messages that the rule admits.
func (sc *Scanner) AddRule(rule Admission, needs Detail) {
	sc.rules = append(sc.rules, rule)
	sc.Detail = max(sc.Detail, needs)
}

// rules combines the rules of a scan: a message must pass all of them.
type rules []Admission

func (all rules) withheld(r record.OffsetRange) (first record.OffsetRange) {
	for _, rule := range all {
		if held := rule.Withheld(r); held.Len() > 0 && (first.Len() == 0 || held.Lo < first.Lo) {
			first = held
		}
	}
	return first
}

func (all rules) admit(ctx context.Context, m Message) (bool, error) {
	for _, rule := range all {
		if admitted, err := rule.Admit(ctx, m); !admitted {
			return false, err
		}
	}
	return true, nil
}

func (all rules) observe(off queue.Offset, key logview.KeyHash, selected bool) {
	for _, rule := range all {
		rule.Observe(off, key, selected)
	}
}

// offer selects the message at picked.Lo if it is admitted and fits, and otherwise skips it. keys begins with its key.
// passed is false if the scan has to stop at the message.
func (sc *Scanner) offer(ctx context.Context, sel *Selection, picked logview.Run, keys []logview.KeyHash) (selected, passed bool, _ error) {
	admitted, err := sc.rules.admit(ctx, Message{Offset: picked.Lo, Keys: keys, Selection: sel, Bytes: picked.Bytes})
	if err != nil {
		return false, false, err
	}
	selected = admitted && sc.Fitting(sel, picked.Bytes) > 0
	switch {
	case selected:
		if sc.Detail == Sequential {
			picked.Keys = keys[:1]
		}
		sc.Add(sel, picked)
	case admitted && sc.Detail != Sequential:
		return false, false, nil // the selection is full, and no rule needs to see the rest of its messages
	default:
		sc.SkipsLeft--
	}
	if sc.Detail == Sequential {
		sc.rules.observe(picked.Lo, keys[0], selected)
	}
	return selected, true, nil
}

// passWithheld leaves a run behind that a rule has withheld.
func (sc *Scanner) passWithheld(ctx context.Context, sel *Selection, held record.OffsetRange) error {
	if sel != nil {
		sel.Next = held.Hi
	}
	if sc.Detail != Sequential {
		return nil
	}
	return sc.EachKey(ctx, []record.OffsetRange{held}, func(first queue.Offset, keys []logview.KeyHash) {
		for i, key := range keys {
			sc.rules.observe(first+queue.Offset(i), key, false)
		}
	})
}
