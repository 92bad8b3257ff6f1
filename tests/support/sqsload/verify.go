package sqsload

import (
	"fmt"
	"time"
)

// message is what the clients know about one message.
type message struct {
	// previous is the preceding message of the same group.
	previous     *message
	id, sequence string
	// handled reports that a receiver has requested deletion. deleted is when the deletion was confirmed.
	handled bool
	deleted time.Time
	// requestedAt and respondedAt are the request and response times of the last receive that returned the message.
	requestedAt, respondedAt time.Time
}

// note counts an event and applies change to the recorded state.
func (l *Load) note(what string, change func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.counts[what]++
	change()
}

// fail fails the test and stops the load, because one violation causes many more.
func (l *Load) fail(format string, args ...any) {
	l.t.Errorf("%s, seed %d, at %s: %s", l.Queue, l.Seed, time.Now().Format(time.StampMilli), fmt.Sprintf(format, args...))
	l.cancel()
}

// identify checks that all responses for a body on a FIFO queue refer to the same message.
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
		switch apart := max(now.Sub(m.requestedAt), m.respondedAt.Sub(asked)); {
		case !l.fifo:
		case m.previous != nil && !m.previous.handled && !together[m.previous]:
			l.fail("disorder or loss: %.20s comes before its predecessor was deleted", e.Body)
		case !m.deleted.IsZero() && m.deleted.Before(asked):
			l.fail("double: %.20s comes after its deletion", e.Body)
		case apart < l.Visibility-5*time.Millisecond:
			l.fail("double: %.20s comes twice in %s", e.Body, apart)
		}
		m.requestedAt, m.respondedAt, together[m] = asked, now, true
	}
}

func (l *Load) missing() (bodies []string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for body, m := range l.sent {
		if m.respondedAt.IsZero() {
			bodies = append(bodies, body)
		}
	}
	return bodies
}
