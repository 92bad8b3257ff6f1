package consume

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// call is a claim call in progress.
type call struct {
	s           *Service
	m           *topics.Map
	sub         *record.Subscription
	visibility  time.Duration // as asked for; 0 takes the subscription's
	stayVisible bool
	fifo        bool
	byReference bool
	selector    *Selector
	// waited is the subscription that it has waited for messages of.
	waited queue.SubscriptionID
	// acks is what it acknowledges; nil for nothing, and from the second look on.
	acks *acks

	// The rest is of one pass over the segments, which began at now.
	now queue.Millis
	limits
	leases []lease
	// refused counts updates that were not made because others had changed the cursor.
	refused int
	// moved says that it has come to messages that were never claimed.
	moved bool
	// members are calls that this one is made for (claimTogether); it has no answer of its own then.
	members []*call
	// halved are expired claims of which the answer has a piece: the rest, which may be in another leaf, is for another answer.
	halved map[queue.ClaimID]bool
	// full: MaxInFlight kept messages back. stale: the map does not know that a segment is sealed, or lacks segments that the
	// store has. err is the first failure of a segment.
	full, stale bool
	err         error
	// drained are segments found to have nothing more for the subscription, for good; those in unrecorded are to be
	// added to the subscription's record.
	drained    map[queue.SegmentID]bool
	unrecorded []queue.SegmentID
	// next is when something will be due; 0 if that is not known.
	next queue.Millis
}

func (s *Service) newCall(req *ClaimRequest) (*call, error) {
	c := &call{s: s, visibility: req.Visibility, stayVisible: req.StayVisible, fifo: req.FIFO, byReference: req.ByReference}
	c.messages, c.bytes, c.selector = req.MaxMessages, req.MaxBytes, req.Selector
	if c.messages == 0 {
		c.messages = queue.DefaultClaimMessages
	}
	// Bodies that do not travel in the answer are bounded only if the caller asks for it.
	c.bounded = !c.byReference || c.bytes != 0
	if c.bytes == 0 {
		c.bytes = queue.DefaultClaimBytes
	}
	switch {
	case c.messages < 1 || c.messages > queue.MaxClaimMessages:
		return nil, queue.Invalid("max_messages", queue.MaxClaimMessages, "must be 1 to %d, not %d", queue.MaxClaimMessages, c.messages)
	case c.bytes < 1 || c.bytes > queue.MaxClaimBytes:
		return nil, queue.Invalid("max_bytes", queue.MaxClaimBytes, "must be 1 to %d, not %d", queue.MaxClaimBytes, c.bytes)
	case req.Wait < 0 || req.Wait > queue.MaxWait:
		return nil, queue.Invalid("wait", queue.MaxWait.Seconds(), "must be 0 to %s seconds", queue.Plain(queue.MaxWait.Seconds()))
	case c.visibility != 0:
		if err := checkVisibility(c.visibility); err != nil {
			return nil, err
		}
	}
	if !c.byReference {
		c.bytes = min(c.bytes, s.MaxInlineBytes)
	}
	var err error
	c.acks, err = newAcks(req.Ack)
	return c, err
}

func checkVisibility(d time.Duration) error {
	if d < queue.MinVisibilityTimeout || d > queue.MaxVisibilityTimeout {
		return queue.Invalid("visibility_timeout", queue.MaxVisibilityTimeout.Seconds(), "must be %s to %s seconds",
			queue.Plain(queue.MinVisibilityTimeout.Seconds()), queue.Plain(queue.MaxVisibilityTimeout.Seconds()))
	}
	return nil
}

// Claim takes messages of a subscription and keeps them from other consumers for the visibility timeout. It goes
// through the topic's segments, from a random one on, until it has what was asked for. If there are no messages, or only
// the limit of messages in flight keeps them back, it waits up to Wait for a first one; an empty answer is no error.
//
// If a payload cannot be read (gone, damaged) its message is not delivered. It is tried again after a pause, and each try
// counts as a delivery, so that it gets to the dead-letter topic. No other message is affected.
//
// Errors: NotFound with CodeTopicNotFound or CodeSubscriptionNotFound; Invalid for a field out of
// range; Throttled with CodeTooManyInFlight if there are messages and only the limit of messages in flight
// keeps them back; Canceled if ctx ends, and then nothing stays claimed; the store's, if a store
// failed and nothing could be claimed elsewhere.
func (s *Service) Claim(ctx context.Context, req ClaimRequest) (Claimed, error) {
	asked, err := s.newCall(&req)
	if err != nil {
		return Claimed{}, err
	}
	p := s.newPoll(ctx, req.Wait)
	defer func() { s.watch.leave(asked.waited, 0) }()
	var acked []error
	origin := origin{began: s.Clock.Millis()}
	for {
		c := *asked
		if c.m, c.sub, err = s.subscription(ctx, req.Topic, req.Subscription); err != nil {
			return Claimed{}, err
		}
		if req.EndIfReplaced && origin.replacedBy(c.sub) {
			return Claimed{Acked: acked}, nil
		}
		signal, leave := s.Hub.Wait(c.m.ID())
		out, err := s.look(ctx, &c)
		if asked.acks != nil {
			rest := slices.Contains(asked.acks.done, false)
			acked, asked.acks = s.ackRest(ctx, &req, asked.acks), nil
			if rest && len(out) == 0 && (err == nil || isTooMany(err)) {
				leave() // what was done just now may have kept others back
				continue
			}
		}
		end := err == nil && len(out) == 0 && !c.paused() && s.atEnd(&c) && s.stillMeant(ctx, &req, &c)
		if err != nil && !isTooMany(err) || len(out) > 0 || end || p.over() {
			leave()
			return Claimed{
				Deliveries: out, Subscription: c.sub.ID, Next: c.next, Acked: acked,
				End: end, Paused: len(out) == 0 && c.paused(), More: len(out) == 0 && !end && (c.spent() || c.selector != nil && c.moved),
			}, err
		}
		if c.spent() {
			leave()
			continue
		}
		asked.waited = c.sub.ID
		woken, awake := s.watch.begin(c.sub.ID, err != nil)
		if woken == nil {
			p.sleep(ctx, signal, c.next, len(c.m.Open))
		} else {
			p.wait(ctx, woken, p.end.Sub(s.Clock()))
		}
		awake()
		leave()
		if ctx.Err() != nil {
			return Claimed{}, canceled(ctx, "claim")
		}
	}
}

// look goes through the topic's segments, and once more if nothing that it claimed could be read.
func (s *Service) look(ctx context.Context, c *call) ([]Delivery, error) {
	want := *c
	for range 2 {
		*c = want
		c.now = s.Clock.Millis()
		s.visit(ctx, c)
		if c.stale && len(c.leases) == 0 { // there may be segments that it does not have
			if m, err := s.Topics.Refresh(ctx, c.m); err == nil {
				c.m = m
				s.visit(ctx, c)
			}
		}
		if len(c.leases) == 0 {
			break
		}
		s.watch.leave(c.waited, wakes)
		out, err := s.deliver(ctx, c)
		if len(out) > 0 || err != nil {
			return out, err
		}
	}
	switch {
	case ctx.Err() != nil:
		return nil, canceled(ctx, "claim")
	case c.err != nil:
		return nil, c.err
	case len(c.leases) > 0:
	case c.full:
		return nil, tooMany(c.sub)
	}
	return nil, nil
}

func tooMany(sub *record.Subscription) error {
	return &queue.Error{
		Op: "claim", Subject: sub.Name, Kind: queue.KindThrottled, Code: queue.CodeTooManyInFlight,
		Limit: sub.MaxInFlight, RetryAfter: time.Second,
		Message: fmt.Sprintf("%d messages of a segment are in flight, the subscription's limit (max_in_flight); ack or release some first", sub.MaxInFlight),
	}
}

func isTooMany(err error) bool { return queue.CodeOf(err) == queue.CodeTooManyInFlight }

// visit claims from the topic's segments, after promoting delayed messages.
func (s *Service) visit(ctx context.Context, c *call) {
	if c.paused() {
		return
	}
	if c.m.Topic.NeedsPromotion(c.now) {
		s.promote(ctx, c)
	}
	s.known.adopt(c.sub)
	for more := true; more && len(c.leases) == 0 && ctx.Err() == nil; more = s.recordDrained(ctx, c) {
		m, sub, err := c.m.ViewFor(ctx, c.sub)
		if err != nil {
			c.fail(err)
			return
		}
		if c.m, c.sub = m, sub; c.sub.TracksKeys() {
			s.visitInOrder(ctx, c)
		} else {
			s.visitEach(ctx, c, c.m.Segments)
		}
	}
}

// visitEach claims from one segment after another. A segment that fails does not keep others from being claimed
// from. It reports whether the answer has room for more.
func (s *Service) visitEach(ctx context.Context, c *call, segs []*record.Segment) bool {
	first, width := c.first(segs), 1
	for i := 0; i < len(segs); {
		var wave []*candidate
		for ; i < len(segs) && len(wave) < width; i++ {
			seg := segs[(first+i)%len(segs)]
			if !s.isDrained(c, seg) {
				wave = append(wave, &candidate{seg: seg})
			}
		}
		if len(wave) > 1 {
			each(len(wave), func(j int) { wave[j].err = s.readAhead(ctx, c, wave[j]) })
		}
		before := len(c.leases)
		for _, one := range wave {
			if c.satisfied() || ctx.Err() != nil {
				return false
			}
			c.fail(s.claimTogether(ctx, c, one))
		}
		// Empty segments are read several at a time, so that many of them do not take long. After one that has
		// messages the next is read alone, as it may not be needed.
		if width = min(2*width, workers); len(c.leases) > before {
			width = 1
		}
	}
	return true
}

// candidate is a segment to claim from, and what was read of it.
type candidate struct {
	seg  *record.Segment
	cur  *record.Cursor
	view *view // nil if nothing was read
	err  error
	// elsewhere is how many messages are in flight in other records of the cursor. leafClaims are those that the call has
	// claimed from leaves, which the first record does not count yet.
	elsewhere  int
	leafClaims uint64
	// tired says that the last scan ended early, and another may find more.
	tired bool
	// vain counts leaves that had something due, but not for this answer.
	vain int
	// retriesOnly says that leaves are being looked for by their redeliveries.
	retriesOnly bool
	// ancestors are for a segment that has opened early; ahead is how many unfinished messages of its key come before a leaf.
	ancestors ancestors
	ahead     int
	horizon   horizon
	// continuation is set while a FIFO claim follows one key from its leaves into the first record.
	continuation *continuation
}

// fresh reports whether there are messages that were never claimed.
func (one *candidate) fresh(ctx context.Context, cur *record.Cursor) (bool, error) {
	if cur.Leaf != "" {
		return false, nil
	}
	_, fresh, err := one.view.at(ctx, max(cur.Next, one.view.start))
	if queue.Is(err, queue.KindCorrupt) {
		return true, nil // a page that is gone: the scan deals with it
	}
	return fresh || cur.Next < one.view.start, err
}

// readAhead reads a segment's cursor and the refs that the claim begins with.
func (s *Service) readAhead(ctx context.Context, c *call, one *candidate) (err error) {
	if one.cur, err = s.cursor(ctx, record.CursorKey(c.sub.ID, one.seg.ID)); err != nil {
		return err
	}
	one.view = s.view(c.m, one.seg, c.now).as(c.sub.Name)
	if one.cur == nil {
		return one.view.load(ctx)
	}
	if _, _, err = one.view.at(ctx, max(one.cur.Next, one.view.start)); queue.Is(err, queue.KindCorrupt) {
		return nil // a page that is gone: the plan deals with it
	}
	return err
}

// promote makes delayed messages that are due claimable, as many as the call takes. An entry that cannot be promoted must not fail
// all claims of the topic; that a store does not answer is reported.
func (s *Service) promote(ctx context.Context, c *call) {
	_, next, err := s.Delay.Promote(ctx, c.m, c.now, c.messages)
	c.wakeAt(next)
	switch {
	case err == nil:
	case queue.Is(err, queue.KindUnavailable), queue.Is(err, queue.KindThrottled), queue.Is(err, queue.KindCanceled):
		c.fail(err)
	default:
		s.Logger.LogAttrs(ctx, slog.LevelWarn, "delayed messages were not promoted",
			slog.String("topic", c.m.Name), slog.Any("error", err))
	}
}

func (c *call) fail(err error) {
	if c.err == nil {
		c.err = err
	}
}

func (c *call) wakeAt(at queue.Millis) {
	if at > c.now && (c.next == 0 || at < c.next) {
		c.next = at
	}
}

// timeout is the visibility timeout of the call's claims.
func (c *call) timeout() time.Duration {
	if c.stayVisible {
		return 0
	}
	if c.visibility != 0 {
		return c.visibility
	}
	return c.sub.VisibilityTimeout
}

// claimFrom claims from one segment. Of all calls of one process it is the only one to do so meanwhile.
func (s *Service) claimFrom(ctx context.Context, c *call, one *candidate) error {
	if one.view == nil {
		if err := s.readAhead(ctx, c, one); err != nil {
			return err
		}
	}
	if takesTurns(c.sub) {
		if open, err := s.readAncestors(ctx, c, one); !open {
			return err
		}
	}
	c.isolated, c.firsts = false, false
	for range maxTries {
		before := c.messages
		more, err := s.claimLeaves(ctx, c, one, true)
		if err != nil {
			return err
		}
		one.tired = false
		if one.cur, err = s.claimRecord(ctx, c, one); err != nil {
			return err
		}
		if one.tired && takesTurns(c.sub) { // now, while this process knows the keys of what it has passed over
			if one.cur, err = s.splitFirst(ctx, c, one); err != nil {
				return err
			}
		}
		if c.byGroup() && more && c.satisfied() {
			s.known.leavesFirst.Add(cursorID{c.sub.ID, one.seg.ID}, struct{}{})
		}
		// Nobody took what was kept for messages that were never claimed, or a FIFO claim has just moved groups to leaves.
		if (more || c.byGroup() && one.tired) && !c.satisfied() {
			if _, err := s.claimLeaves(ctx, c, one, false); err != nil {
				return err
			}
			if err := s.countLeafClaims(ctx, one); err != nil || !c.byGroup() {
				return err
			}
		}
		if !one.tired || c.messages < before || c.spent() {
			return nil
		}
	}
	return nil
}

// claimRecord claims from one record of a cursor, and returns it as it is then; nil if it is a leaf that is gone.
func (s *Service) claimRecord(ctx context.Context, c *call, one *candidate) (*record.Cursor, error) {
	cur, err := s.deadLetterDue(ctx, c, one)
	c.fail(err) // messages that cannot be moved now stay, and others are claimed
	for try := range maxTries {
		if cur == nil && one.cur != nil && one.cur.Leaf != "" {
			return nil, nil // all of it is done
		}
		p, err := c.newPlan(ctx, one, cur)
		if err != nil {
			return cur, err
		}
		if p.update.LeafClaims = one.leafClaims; !p.changes() {
			c.learn(p)
			return p.cur, nil
		}
		var made bool
		if cur, made, err = s.write(ctx, p); err != nil {
			return cur, err
		}
		if made {
			one.leafClaims = 0
			c.take(p)
			p.cur = cur
			c.learn(p)
			if c.sub.TracksKeys() { // those that wait for others may have to be moved first
				one.tired = p.tired
				return cur, nil
			}
			if !p.tired || c.messages <= 0 || c.spent() {
				return cur, nil
			}
			continue
		}
		c.refused++
		if try > 2 && !pause(ctx, try-2) {
			return cur, canceled(ctx, "claim")
		}
	}
	return cur, &queue.Error{
		Op: "claim", Subject: string(one.seg.ID), Kind: queue.KindThrottled,
		Message: "too many consumers at once",
	}
}

// learn notes what a plan has found out.
func (c *call) learn(p *plan) {
	c.wakeAt(p.next)
	c.full = c.full || p.full
	if h := p.view.head; h != nil && h.Sealed && p.seg.Sealed == 0 && !isSealed(c.m) {
		c.stale = true
	}
	if drained(p.view.head, p.cur) && !c.early(p.seg) {
		c.drain(p.seg.ID)
	}
}

func (c *call) drain(id queue.SegmentID) {
	if c.drained == nil {
		c.drained = make(map[queue.SegmentID]bool)
	}
	c.drained[id] = true
	if c.s.known.drain(cursorID{c.sub.ID, id}) {
		c.unrecorded = append(c.unrecorded, id)
	}
}
