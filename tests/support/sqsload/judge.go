package sqsload

import (
	"fmt"
	"time"
)

// message is what the clients know of one.
type message struct {
	// previous is the one before it in its group.
	previous     *message
	id, sequence string
	// handled says that a receiver has asked to delete it, deleted when that was answered.
	handled bool
	deleted time.Time
	// asked and answered are the times of the last receive that got it.
	asked, answered time.Time
}

// note counts an event and changes what is known.
func (l *Load) note(what string, change func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.counts[what]++
	change()
}

// fail ends the load: one fault causes many.
func (l *Load) fail(format string, args ...any) {
	l.t.Errorf("%s, seed %d, at %s: %s", l.Queue, l.Seed, time.Now().Format(time.StampMilli), fmt.Sprintf(format, args...))
	l.cancel()
}

// identify holds that all answers about a body of a FIFO queue tell of the same message.
func (l *Load) identify(body, id, sequence string) {
	m := l.sent[body]
	switch {
	case !l.fifo:
	case m.id != "" && (m.id != id || m.sequence != sequence):
		l.fail("double: %.20s is %s with the number %s, and %s with %s", body, m.id, m.sequence, id, sequence)
	case m.previous != nil && sequence <= m.previous.sequence:
		l.fail("disorder: %.20s has the number %s, after %s", body, sequence, m.previous.sequence)
	}
	m.id, m.sequence = id, sequence
}

func (l *Load) received(got []entry, asked time.Time) {
	now, together := time.Now(), make(map[*message]bool)
	for _, e := range got {
		m := l.sent[e.Body]
		if m == nil {
			l.fail("nobody has sent %.40q", e.Body)
			return
		}
		l.identify(e.Body, e.MessageID, e.Attributes["SequenceNumber"])
		// Either of the two receives may have been the first.
		switch apart := max(now.Sub(m.asked), m.answered.Sub(asked)); {
		case !l.fifo:
		case m.previous != nil && !m.previous.handled && !together[m.previous]:
			l.fail("disorder or loss: %.20s comes before its predecessor was deleted", e.Body)
		case !m.deleted.IsZero() && m.deleted.Before(asked):
			l.fail("double: %.20s comes after its deletion", e.Body)
		case apart < l.Visibility-5*time.Millisecond:
			l.fail("double: %.20s comes twice in %s", e.Body, apart)
		}
		m.asked, m.answered, together[m] = asked, now, true
	}
}

func (l *Load) missing() (bodies []string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for body, m := range l.sent {
		if m.answered.IsZero() {
			bodies = append(bodies, body)
		}
	}
	return bodies
}
