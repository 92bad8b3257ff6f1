package consume

import (
	"cmp"
	"context"
	"time"
	"unicode/utf8"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Release gives messages back, to be claimed again at once or after a delay. They go to the dead-letter topic if the
// release says so or if their deliveries are used up. Released messages come back by themselves: others of their claim
// stay as they are. Answers are as for Extend; the cost is one read per claim and one update.
//
// Errors of the call besides Ack's: Invalid for a delay or reason out of range, and for DeadLetter
// where the subscription has no dead-letter topic. A dead-letter topic that is gone or sealed is the
// receipts' error under DeadLetter; messages whose deliveries are used up are then kept, as when
// their claim expires.
func (s *Service) Release(ctx context.Context, topic, subscription string, receipts []queue.Receipt, how ReleaseOptions) ([]error, error) {
	_, sub, err := s.subscription(ctx, topic, subscription)
	if err != nil {
		return nil, err
	}
	if err := how.check(sub); err != nil {
		return nil, err
	}
	return s.eachClaim(ctx, topic, subscription, receipts, func(ctx context.Context, g *group) (*record.Cursor, []record.OffsetRange, error) {
		cur, err := s.reread(ctx, g.key())
		if err != nil || len(heldBy(cur, g.claim)) == 0 {
			return cur, nil, err
		}
		if how.DeadLetter || !how.Uncounted && g.sub.Exhausted(cur.Claims[g.claim].Attempt) {
			before, moved, err := s.reject(ctx, g, cur, &how)
			if how.DeadLetter || !queue.Is(err, queue.KindNotFound) && !queue.Is(err, queue.KindSealed) {
				return before, moved, err
			}
		}
		return s.giveBack(ctx, g, cur, &how)
	})
}

// found is cur, a record in which a claim was found, or now if that was split since: the claim may be in a leaf.
func found(cur, now *record.Cursor) *record.Cursor {
	if now != nil && now.Leaves != cur.Leaves {
		return now
	}
	return cur
}

// check refuses a release that breaks a rule whatever it is of.
func (r *ReleaseOptions) check(sub *record.Subscription) error {
	switch {
	case r.HasDelay && (r.Delay < 0 || r.Delay > queue.MaxVisibilityTimeout):
		return queue.Invalid("delay", queue.MaxVisibilityTimeout.Seconds(), "must be 0 to %s seconds", queue.Plain(queue.MaxVisibilityTimeout.Seconds()))
	case len(r.Reason) > record.MaxReasonBytes:
		return queue.Invalid("reason", record.MaxReasonBytes, "is longer than %d bytes", record.MaxReasonBytes)
	case !utf8.ValidString(r.Reason):
		return queue.Invalid("reason", nil, "is not UTF-8")
	case r.DeadLetter && sub.DeadLetterTopic == "":
		return queue.Invalid("dead_letter", nil, "the subscription has no dead-letter topic")
	}
	return nil
}

// giveBack makes retries of a group's messages, and says of which; cur is the cursor as it was read.
func (s *Service) giveBack(ctx context.Context, g *group, cur *record.Cursor, how *ReleaseOptions) (*record.Cursor, []record.OffsetRange, error) {
	held, attempt := heldBy(cur, g.claim), cur.Claims[g.claim].Attempt
	wait := how.wait(g.sub, attempt)
	back := record.Retry{Attempts: attempt, Reason: how.Reason, NotBefore: s.Clock.Millis().Add(wait), FirstDelivered: cur.Claims[g.claim].FirstDelivered}
	if how.Uncounted {
		back.Attempts--
	}
	before, unknown, err := s.apply(ctx, g.sub, g.release(back), max(back.NotBefore, 1))
	if !unknown && queue.Is(err, queue.KindTooLarge) && back.Reason != "" {
		back.Reason = "" // the cursor has no room for it, and the release matters more
		before, unknown, err = s.apply(ctx, g.sub, g.release(back), max(back.NotBefore, 1))
	}
	if err != nil {
		return cur, nil, err
	}
	if wait <= pollMax || s.watch.full(g.sub.ID) {
		// Long polls must learn when to look; they find what comes later by looking now and then.
		s.Hub.Signal(g.m.ID())
	}
	at := found(cur, before)
	if unknown && at == cur {
		// What the claim held and no longer holds was given back: by this call or, if the claim has expired, by its end.
		return cur, held, nil
	}
	// The store's client may have sent the request twice and returned the second answer: then messages that were held
	// are retries already, of this very release.
	return at, append(heldBy(before, g.claim), within(held, backIn(before, &back))...), nil
}

// release is the update that makes all messages of the group retries like back.
func (g *group) release(back record.Retry) record.AckUpdate {
	u := g.update()
	for _, r := range g.ranges {
		back.OffsetRange = r
		u.Release = append(u.Release, back)
	}
	return u
}

// backIn are the offsets that a cursor has as retries like back: our own release.
func backIn(cur *record.Cursor, back *record.Retry) []record.OffsetRange {
	if cur == nil {
		return nil
	}
	var out []record.OffsetRange
	for _, r := range cur.Retries {
		own := *back
		if own.OffsetRange = r.OffsetRange; r == own {
			out = append(out, r.OffsetRange)
		}
	}
	return out
}

// wait is how long released messages stay hidden.
func (r *ReleaseOptions) wait(sub *record.Subscription, attempt uint32) time.Duration {
	if r.HasDelay {
		return r.Delay
	}
	return sub.RetryDelay(attempt)
}

// reject moves a group's messages to the dead-letter topic, some at a time, and says which are done. Those that have
// expired are done without being moved.
func (s *Service) reject(ctx context.Context, g *group, cur *record.Cursor, how *ReleaseOptions) (*record.Cursor, []record.OffsetRange, error) {
	reason := ReasonMaxDeliveries
	if how.DeadLetter {
		reason = ReasonRejected
	}
	reason = cmp.Or(how.Reason, reason)
	v := s.view(g.m, g.seg, s.Clock.Millis())
	end, err := s.move(ctx, source{g.m, g.sub, g.seg, g.key(), v}, cur, func(cur *record.Cursor, most int) (meta.Op, []letter, error) {
		one := &selection{limit: most}
		k := newScan(v, v.now, limits{messages: most})
		for _, r := range within(heldBy(cur, g.claim), g.ranges) {
			if _, err := k.through(ctx, one, r); err != nil {
				return nil, nil, err
			}
		}
		if len(k.selections) == 0 {
			return nil, nil, nil
		}
		u := g.update()
		u.Done, u.All = one.used(), true
		return u, one.letters(cur.Claims[g.claim].Attempt, reason), nil
	})
	if err != nil {
		return cur, nil, err
	}
	if takesTurns(g.sub) {
		s.tidy(ctx, g.sub, cur, end) // or the key would wait until the claim had expired
	}
	s.ended(g.m, g.sub)
	return found(cur, end), within(heldBy(cur, g.claim), doneIn(end)), nil
}
