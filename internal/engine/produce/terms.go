package produce

import (
	"context"
	"slices"
	"strconv"
	"strings"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// While a topic's config stays as it is, all tries of a producer's call delay the same messages, and each message has one
// judge: the head that it is appended to, or the producer's attempt record. Once the config has changed, one try may
// append what another one delays, and requests of both may be on their way. Then (docs/internals/decisions/0015):
//
//   - Whoever knows of the change takes the attempt record first. All who read it go by the terms that it holds.
//     Entries that a try puts without knowing ask for the version of the record that this has replaced.
//   - Whoever does not know may still append. So before a call's messages are delayed, its sequence is fenced in the heads
//     that they would be appended to. Where an append was faster, all of the call goes to segments.
//
// Neither is done, and neither costs anything, but for the time in which tries may differ.
//
// A call whose dedup ids count is treated like one with delayed messages: no head sees its sequence.

// changeWindow is how long after a change tries that do not know of it may take effect: the change itself may
// have been on its way for as long as a request lives, and then a client tries again for a producer's window.
const changeWindow = 2*queue.ProducerWindow + 2*queue.ClockSlack

// toSegments is what an attempt record notes of a call whose sequence was fenced in some heads when an append was
// found in another one.
const toSegments = `"segments"`

// agree makes sure that a producer's call goes by the same terms as its other tries. again says that these are
// others than it was planned by.
func (c *call) agree(ctx context.Context, plan func(*call) error) (again bool, err error) {
	g := c.guard
	if g == nil || g.producer == "" {
		return false, nil
	}
	at := c.topic.Topic.TimesChanged
	differ := g.differ || at != 0 && c.Clock.Millis() < at.Add(changeWindow)
	if !c.delayed && !c.dedups && !differ {
		return false, nil
	}
	if g.attempt == nil {
		if begun, err := c.readAttempt(ctx); err != nil || begun {
			return begun, err
		}
		if g.differ {
			return false, usedBefore(c.topic.Name) // so long ago that the record is gone
		}
		if differ || c.dedups {
			if again, err := c.noteTerms(ctx, nil); err != nil || again {
				return again, err
			}
		}
	}
	if (c.delayed || c.dedups) && differ && len(g.attempt.Delayed) == 0 {
		return c.fence(ctx, plan)
	}
	return false, nil
}

// readAttempt reads what is noted of the producer's last call that was. begun says that it is this one: then the call
// goes by the time and the terms of the try that noted it.
func (c *call) readAttempt(ctx context.Context) (begun bool, err error) {
	g := c.guard
	tok := token("p-", g.producer)
	last, version, err := meta.Fetch[*record.Attempt](ctx, c.Meta, record.AttemptKey(c.topic.ID(), tok))
	switch {
	case queue.Is(err, queue.KindNotFound):
		last, version = new(record.Attempt), 0
	case err != nil:
		return false, err
	case last.Sequence > g.sequence:
		return false, outOfOrder(c.topic.Name, last.Sequence)
	}
	g.version = version
	if begun = last.Sequence == g.sequence; begun {
		g.attempt = last
		c.created, c.times = last.Created, last.Times
		return true, nil
	}
	g.attempt = &record.Attempt{Topic: c.topic.ID(), Token: tok, Sequence: g.sequence, Nonce: c.nonce, Created: c.created, Times: c.times}
	return false, nil
}

// noteTerms puts the attempt record with the call's terms. again says that another try was faster.
func (c *call) noteTerms(ctx context.Context, note []byte) (again bool, err error) {
	g := c.guard
	next := *g.attempt
	next.Times, next.Delayed = c.times, note
	if c.dedups {
		next.Hash = c.dedupDigest()
	}
	next.Expires = c.created.Add(queue.ProducerWindow + queue.ClockSlack)
	err = g.write(ctx, c, &next, nil)
	if _, refused := meta.AsConditionFailed(err); refused {
		g.attempt = nil
		return true, nil
	}
	return false, err
}

// fence keeps out what tries that do not know of the topic's change may still append. again says that one of them was
// faster, and that the call now goes by its terms.
func (c *call) fence(ctx context.Context, plan func(*call) error) (again bool, err error) {
	other := *c
	other.units, other.object, other.results = nil, nil, nil
	other.times, other.delayed, other.fencing = c.times.Plain(), false, true
	if err := plan(&other); err != nil {
		return false, err
	}
	parts, _ := other.destinations()
	other.commit(ctx, slices.Clone(parts))
	c.topic = other.topic
	landed := false
	for _, p := range parts {
		for _, rec := range p.records() {
			r := &other.results[rec.pos]
			if r.err != nil {
				return false, r.err
			}
			landed = landed || r.id != queue.MessageID{}
		}
	}
	if !landed {
		return false, nil
	}
	c.times = other.times
	_, err = c.noteTerms(ctx, []byte(toSegments))
	return true, err
}

// fencedIn reports whether a segment, which remembers names of the call's producer, has kept out what the call would append
// there, were none of it delayed.
func (c *call) fencedIn(names record.Producers) bool {
	for _, p := range names {
		rest := strings.TrimPrefix(p.ID, c.guard.producer)
		n, err := strconv.Atoi(strings.TrimPrefix(rest, "/"))
		if (rest == "" || err == nil && shareName("", n) == rest) && p.Sequence == c.guard.sequence && p.Count == 0 {
			return true
		}
	}
	return false
}

// goesToSegments reports whether it is noted that all of the call is appended, whatever was fenced.
func (g *guarded) goesToSegments() bool {
	return g.attempt != nil && string(g.attempt.Delayed) == toSegments
}

// meetFence judges a fence of the call's own sequence: another try has made it, and the call is to be planned anew by
// the terms that this one noted.
func (c *call) meetFence() error {
	if c.guard.attempt != nil {
		return usedBefore(c.topic.Name) // these are others, so the fence is of a call whose record is gone
	}
	c.guard.fenced.Store(true)
	return underWay(c.topic.Name, nil)
}
