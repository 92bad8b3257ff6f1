package admission

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/core/rangeset"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file decides which messages of one record a fair claim takes if it cannot take all: each place in the response goes to the key with
// the fewest messages in flight. Among equals, a key with a single message goes first, and the others rotate.

const (
	// maxTurnPlaces is the largest claim that takes turns. A larger one comes from a fast consumer, which gains more from whole batches.
	maxTurnPlaces = 64
	// Without chains, a claim compares the beginnings of maxTurnRuns runs, because each may cost a read. It reads all keys of a run of up to
	// shortRun messages in the first record.
	maxTurnRuns, shortRun = 8, 100
	// Among fewer than fewWaiting messages, a key may be busy only because of those that it has in flight.
	fewWaiting = 10
)

// TurnState describes the messages that compete for a response.
type TurnState struct {
	Subscription *record.Subscription
	Record       *record.Cursor
	// Places is how many messages the response can take.
	Places int
	// New are the new messages whose keys have been read, and Floods those of them that are being deferred.
	New    record.OffsetRange
	Floods []record.OffsetRange
}

// Turns restricts a scan to the messages whose turn it is.
type Turns struct {
	// Passed are the new messages that the cursor moves past, apart from floods.
	Passed []record.OffsetRange
	// HasRivals is set if messages that were passed over earlier have competed.
	HasRivals bool
	withheld  []record.OffsetRange
	until     queue.Offset
}

// AddTo adds the restriction to a scan. It includes the floods.
func (t *Turns) AddTo(sc *cursors.Scanner) {
	DeferFloods(sc, t.withheld)
	sc.Until = t.until
}

// contender is a key's messages that wait for a turn. Each message without a key is a contender of its own.
type contender struct {
	key     logview.KeyHash
	offsets []queue.Offset
	// backlog includes an estimate of the messages that were not read.
	backlog, inFlight int
}

// contest has the contenders in the order of their first messages.
type contest struct {
	all   []*contender
	byKey map[logview.KeyHash]*contender
	// read counts the messages, and repeats those that follow one of the same key.
	read, repeats int
	last          *contender
}

// TakeTurns returns the turns for one response, or nil if the usual order will do. It reads keys with reader.
func TakeTurns(ctx context.Context, reader *cursors.Scanner, s TurnState) (*Turns, error) {
	waiting, fresh := cursors.PassedOver(s.Record, reader.Now), rangeset.Subtract([]record.OffsetRange{s.New}, s.Floods)
	if !s.isContested(waiting, fresh) {
		return nil, nil
	}
	// For messages without keys, it reads only what the response is about to need anyway.
	keys, err := reader.FirstKeys(ctx, slices.Concat(waiting, fresh)[0], min(s.Places, fewWaiting))
	if _, largest := CountKeys(keys); err != nil || largest == 0 {
		return nil, err
	}
	c := contest{byKey: make(map[logview.KeyHash]*contender)}
	if err := c.readWaiting(ctx, reader, s, waiting); err != nil {
		return nil, err
	}
	for _, r := range fresh {
		if err := reader.EachKey(ctx, []record.OffsetRange{r}, c.add); err != nil {
			return nil, err
		}
		if err := c.noteFloodAt(ctx, reader, s, r.Hi); err != nil {
			return nil, err
		}
	}
	short := c.read < fewWaiting && s.Record.InFlight() <= maxTurnPlaces
	if len(c.all) < 2 || !short && !c.isUneven() {
		return nil, nil
	}
	if err := reader.EachKey(ctx, cursors.InLiveClaims(s.Record, reader.Now), c.countInFlight); err != nil || short && !c.isUneven() {
		return nil, err
	}
	chosen := c.choose(s)
	if rangeset.Len(chosen) < s.Places {
		return nil, nil
	}

	t := &Turns{HasRivals: len(waiting) > 0, until: max(s.Record.Next, chosen[len(chosen)-1].Hi)}
	if s.Record.Leaf != "" {
		t.until = queue.MaxOffset
	}
	if len(s.Floods) > 0 {
		t.until = max(t.until, s.Floods[len(s.Floods)-1].Hi)
	}
	t.Passed = rangeset.Subtract(rangeset.Intersect(fresh, []record.OffsetRange{{Hi: t.until}}), chosen)
	for _, r := range waiting {
		t.withheld = append(t.withheld, rangeset.Subtract([]record.OffsetRange{r}, chosen)...)
	}
	t.withheld = append(t.withheld, rangeset.Union(slices.Concat(t.Passed, s.Floods))...)
	return t, nil
}

// isContested reports whether the response is too small for all messages, and comparing their keys is worth the reads.
func (s TurnState) isContested(waiting, fresh []record.OffsetRange) bool {
	switch n := rangeset.Len(waiting); {
	case s.Places <= 0, s.Places > maxTurnPlaces, n+rangeset.Len(fresh) <= s.Places:
		return false
	case s.Subscription.TracksKeys():
		return s.Record.Leaf == "" && n <= cursors.MaxWaiting // chains take turns through their index
	case s.Record.Leaf != "":
		return len(waiting) > 1 && s.Record.Leaves.Distribution.State == 0
	default:
		return len(waiting) > 1 || len(fresh) > 0 || n <= shortRun
	}
}

// readWaiting adds the messages that were passed over. Of many runs it reads the oldest and the newest.
func (c *contest) readWaiting(ctx context.Context, reader *cursors.Scanner, s TurnState, waiting []record.OffsetRange) error {
	if s.Subscription.TracksKeys() { // the scan needs all of these keys anyway
		return reader.EachKey(ctx, waiting, c.add)
	}
	if len(waiting) > maxTurnRuns {
		waiting = slices.Concat(waiting[:maxTurnRuns/2], waiting[len(waiting)-maxTurnRuns/2:])
	}
	for _, r := range waiting {
		front := r
		if r.Len() > shortRun || s.Record.Leaf != "" {
			front.Hi = min(r.Hi, r.Lo+queue.Offset(s.Places))
		}
		if err := reader.EachKey(ctx, []record.OffsetRange{front}, c.add); err != nil {
			return err
		}
		if c.last != nil && c.last.key != logview.NoKey {
			c.last.backlog += r.Len() - front.Len()
		}
	}
	return nil
}

// noteFloodAt adds a flood that begins at off to the backlog of its key.
func (c *contest) noteFloodAt(ctx context.Context, reader *cursors.Scanner, s TurnState, off queue.Offset) error {
	if off >= s.New.Hi {
		return nil
	}
	return reader.EachKey(ctx, []record.OffsetRange{{Lo: off, Hi: off + 1}}, func(_ queue.Offset, keys []logview.KeyHash) {
		if k := c.byKey[keys[0]]; k != nil {
			k.backlog += cursors.MinFlood
		}
	})
}

func (c *contest) add(first queue.Offset, keys []logview.KeyHash) {
	for i, key := range keys {
		k := c.byKey[key]
		if k == nil {
			k = &contender{key: key}
			c.all = append(c.all, k)
		}
		if key != logview.NoKey {
			c.byKey[key] = k
		}
		if k == c.last {
			c.repeats++
		}
		k.offsets, k.backlog, c.last, c.read = append(k.offsets, first+queue.Offset(i)), k.backlog+1, k, c.read+1
	}
}

func (c *contest) countInFlight(_ queue.Offset, keys []logview.KeyHash) {
	for _, key := range keys {
		if k := c.byKey[key]; k != nil {
			k.inFlight++
		}
	}
}

// isUneven reports whether one key stands out by more than chance, or a few keys have long runs. In an even mix the order of the log is
// fair already, and leaving it would only fragment the cursor.
func (c *contest) isUneven() bool {
	total, most, least := 0, 0, c.all[0].backlog+c.all[0].inFlight
	for _, k := range c.all {
		n := k.backlog + k.inFlight
		total, most, least = total+n, max(most, n), min(least, n)
	}
	hasLargeShare := most >= 2+total/8
	return most*len(c.all) >= 4*total || hasLargeShare && (least <= max(1, most/4) || 2*c.repeats >= c.read-len(c.all))
}

// choose gives away the places of the response.
func (c *contest) choose(s TurnState) (chosen []record.OffsetRange) {
	// The number of messages that have left the record's queue stands in for a stored turn.
	taken := int(s.Record.Next)
	for _, r := range s.Record.Retries {
		taken -= r.Len()
	}
	isSingle := func(k *contender) bool { return k.backlog == 1 }
	busy := slices.SortedFunc(maps.Values(c.byKey), func(a, b *contender) int { return cmp.Compare(a.key, b.key) })
	busy = slices.DeleteFunc(busy, isSingle)
	n := max(len(busy), 1)
	turn := (taken%n + n) % n
	order := slices.Concat(slices.DeleteFunc(c.all, func(k *contender) bool { return !isSingle(k) }), busy[turn:], busy[:turn])

	limit := MessagesPerKey(s.Subscription)
	if s.Subscription.OrderedByKey() {
		order = slices.DeleteFunc(order, func(k *contender) bool { return k.inFlight > 0 })
	}
	for range s.Places {
		order = slices.DeleteFunc(order, func(k *contender) bool { return len(k.offsets) == 0 || limit > 0 && k.inFlight >= limit })
		if len(order) == 0 {
			break
		}
		k := slices.MinFunc(order, func(a, b *contender) int { return cmp.Compare(a.inFlight, b.inFlight) })
		chosen = append(chosen, record.OffsetRange{Lo: k.offsets[0], Hi: k.offsets[0] + 1})
		k.offsets, k.inFlight = k.offsets[1:], k.inFlight+1
	}
	return rangeset.Union(chosen)
}
