package consume

import "github.com/spillway-mq/spillway/pkg/queue"

// Where kinds of messages compete for a response, a claim must choose so that none of them starves. The choice cannot follow
// from the cursor, because a message that is released uncounted leaves the cursor as it was. It is normally random, which
// is fair without any state, even if each request has a process of its own. With Deps.Repeatable the options take turns.

// repeatableCursorBytes keeps a cursor in one record for longer. When a record is split, and which leaf is due first, depend on
// the timing of the requests.
const repeatableCursorBytes = 64 << 10

// turnKey identifies a sequence of turns. Each choice has a name and a sequence of its own, or one option could always coincide with another's.
type turnKey struct {
	cursor cursorID
	choice string
}

// Choose returns one of n options, counting from 0. seg is empty if the choice concerns the whole topic.
func (c *claimPass) Choose(what string, seg queue.SegmentID, n int) int {
	if !c.s.Repeatable || n <= 1 {
		return c.s.random(n)
	}
	key := turnKey{cursorID{c.sub.ID, seg}, what}
	turn, ok := c.turns[key]
	if !ok {
		turn, _ = c.s.cache.turns.Get(key)
		if c.turns == nil {
			c.turns = make(map[turnKey]int)
		}
		c.turns[key] = turn
	}
	return turn % n
}

// Random is for the choices that are random even with Deps.Repeatable.
func (c *claimPass) Random(n int) int { return c.s.random(n) }

// Share returns half of a response's messages, as the share of the kind that is scanned second. If the other kind competes
// for an odd number, such as one, the choice decides which gets the last message.
func (c *claimPass) Share(what string, seg queue.SegmentID, messages int, contested bool) int {
	if c.s.Repeatable && (!contested || messages%2 == 0) {
		return messages / 2 // this uses up no turn
	}
	return (messages + c.Choose(what, seg, 2)) / 2
}

// advanceTurns ends the turns that the pass has used. Only a delivery does that, because the number of empty polls and of
// repeated plans depends on timing.
func (c *claimPass) advanceTurns() {
	for key, turn := range c.turns {
		c.s.cache.turns.Add(key, turn+1)
	}
}
