package consume

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/move"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Messages move to the dead-letter topic by reference, in the transaction that marks them as done in their cursor. That
// happens at a release, or when a claim finds that their deliveries are exhausted.

const (
	// maxMovesPerClaim limits the dead-letter transactions that a claim makes for one cursor record before it claims.
	maxMovesPerClaim = 4
	// postponeDelay is how long a message stays hidden if it could not be moved.
	postponeDelay = time.Minute
)

// deadLetterExhausted moves the due messages of a record whose deliveries are exhausted to the dead-letter topic. It
// returns the latest known state of the record, even with an error.
func (g *claimGroup) deadLetterExhausted(ctx context.Context, a *recordAttempt, cur *record.Cursor) (*record.Cursor, error) {
	cur, err := g.judgeUnstarted(ctx, cur) // which may use up a delivery
	if err != nil || cur == nil || !g.sub.DeadLetters() {
		return cur, err
	}
	from := move.Source{Map: g.m, Subscription: g.sub, Segment: a.Segment, Cursor: cur.Key(), View: a.View}
	moves := 0
	cur, err = g.s.deadLetter(from, cur, func(cur *record.Cursor, limit int) (meta.Op, []move.Message, error) {
		moves++
		if moves > maxMovesPerClaim {
			g.incomplete, g.movesLeft = true, true
			return nil, nil, nil
		}
		return planExhausted(ctx, from, cur, g.now, limit)
	}, func(_ *record.Cursor, markDone meta.Op, msgs []move.Message) (*record.Cursor, error) {
		if len(msgs) == 0 {
			return g.s.commitWithoutMove(ctx, from, markDone)
		}
		return g.s.Mover.CommitDeadLetters(ctx, from, markDone, msgs)
	})
	if queue.Is(err, queue.KindNotFound) || queue.Is(err, queue.KindSealed) || queue.Is(err, queue.KindTooLarge) {
		return g.s.postponeExhausted(ctx, from, cur, g.now, err)
	}
	return cur, err
}

// exhaustedEntries lists the due entries of cur whose deliveries are exhausted.
func exhaustedEntries(sub *record.Subscription, cur *record.Cursor, now queue.Millis) []cursors.DueEntry {
	due, _ := cursors.DueEntries(sub, cur, now)
	return slices.DeleteFunc(due, func(d cursors.DueEntry) bool { return !sub.Exhausted(d.Attempts) })
}

// planExhausted returns up to limit exhausted messages, and the update that marks them as done. The update is nil if
// there is nothing to do. Messages that have expired are marked as done without being moved.
func planExhausted(ctx context.Context, from move.Source, cur *record.Cursor, now queue.Millis, limit int) (meta.Op, []move.Message, error) {
	sc := cursors.NewScanner(from.View, now, cursors.Budget{MessagesLeft: limit})
	for _, d := range exhaustedEntries(from.Subscription, cur, now) {
		sel := &cursors.Selection{Due: &d, Limit: d.Count}
		for _, r := range d.Ranges {
			if _, err := sc.ScanRange(ctx, sel, r); err != nil {
				return nil, nil, err
			}
		}
	}
	// Aged messages have to be counted, which only an update that moves nothing does. The next update moves the others.
	if slices.ContainsFunc(sc.Selections, func(sel *cursors.Selection) bool { return len(from.View.AgedIn(sel.Discarded)) > 0 }) {
		sc.Selections = slices.DeleteFunc(sc.Selections, func(sel *cursors.Selection) bool { return len(sel.Discarded) == 0 })
		for _, sel := range sc.Selections {
			sel.Runs = nil
		}
	}
	if len(sc.Selections) == 0 {
		return nil, nil, nil
	}
	u := cursors.EmptyUpdate(cur)
	u.Wake = from.Subscription.WakeScope(from.Map.Topic)
	var msgs []move.Message
	for _, sel := range sc.Selections {
		sel.AddTo(&u)
		for i := range sel.Runs {
			u.Done = append(u.Done, sel.Runs[i].OffsetRange)
		}
		msgs = append(msgs, move.Selected(sel, sel.Due.Attempts, exhaustedReason(from.Subscription, sel.Due))...)
	}
	return u, msgs, nil
}

// exhaustedReason returns the reason of the dead letters that an exhausted entry becomes.
func exhaustedReason(sub *record.Subscription, d *cursors.DueEntry) string {
	if reason := d.FailureReason(); sub.Policy().LongClaims && (reason == cursors.ReasonClaimExpired || cursors.IsNotStarted(reason)) {
		return move.ReasonJobTimeout
	}
	return cmp.Or(d.AsRetry().Reason, move.ReasonMaxDeliveries)
}

// postponeExhausted hides exhausted messages that cannot be moved, so that not every claim attempts the move again.
func (s *Service) postponeExhausted(
	ctx context.Context, from move.Source, cur *record.Cursor, now queue.Millis, cause error,
) (*record.Cursor, error) {
	u := cursors.EmptyUpdate(cur)
	messages := 0
	for _, d := range exhaustedEntries(from.Subscription, cur, now) {
		d.RemoveIn(&u)
		for _, r := range d.Ranges {
			retry := d.AsRetry()
			retry.OffsetRange, retry.NotBefore = r, now.Add(postponeDelay)
			u.AddRetries = append(u.AddRetries, retry)
		}
		messages += d.Count
	}
	after, err := cursors.After(s.Meta.Apply(ctx, u))
	if failed, ok := meta.AsConditionFailed(err); ok {
		if latest := cursors.Current(failed); latest != nil {
			return latest, nil
		}
	}
	if err != nil {
		return cur, err
	}
	s.Logger.LogAttrs(ctx, slog.LevelWarn, "messages cannot be moved to the dead-letter topic; retrying later",
		slog.String("topic", from.Map.Name), slog.String("subscription", from.Subscription.Name),
		slog.String("dead_letter_topic", from.Subscription.DeadLetterTopic), slog.Int("messages", messages), slog.Any("error", cause))
	return after, nil
}

// deadLetter moves messages to the dead-letter topic, one transaction at a time, and returns the latest known state of
// their cursor record. For each transaction, next returns at most limit messages and the op that marks them as done, or
// a nil op if there are no more. commit writes them, and returns the record afterwards.
func (s *Service) deadLetter(
	from move.Source, cur *record.Cursor, next func(cur *record.Cursor, limit int) (meta.Op, []move.Message, error),
	commit func(cur *record.Cursor, markDone meta.Op, msgs []move.Message) (*record.Cursor, error),
) (*record.Cursor, error) {
	limit := move.MaxMessages
	for conflicts := 0; conflicts < cursors.MaxAttempts; {
		markDone, msgs, err := next(cur, limit)
		if err != nil || markDone == nil {
			return cur, err
		}
		after, err := commit(cur, markDone, msgs)
		failed, conditionFailed := meta.AsConditionFailed(err)
		switch {
		case err == nil:
			cur = after
			s.Mover.ReportDeadLetters(from.Subscription, len(msgs))
		case errors.Is(err, move.ErrRelocated):
			conflicts++
		case conditionFailed:
			conflicts++
			cur = cursors.Current(failed)
			if cur == nil {
				return nil, nil
			}
		case queue.Is(err, queue.KindTooLarge) && limit > 1:
			limit = 1 // the messages' headers do not fit into one head together
		default:
			return cur, err
		}
	}
	return cur, nil
}

// commitWithoutMove writes an op that only marks discarded messages as done, and returns the cursor record afterwards.
func (s *Service) commitWithoutMove(ctx context.Context, from move.Source, markDone meta.Op) (*record.Cursor, error) {
	if u, ok := markDone.(record.ClaimUpdate); ok {
		if aged := from.View.AgedIn(u.Done); len(aged) > 0 {
			cur, err := s.applyCountingAged(ctx, from, &u, aged, nil)
			if errors.Is(err, errStaleSettings) {
				return s.Cursors.Read(ctx, from.Cursor)
			}
			return cur, err
		}
	}
	return cursors.After(s.Meta.Apply(ctx, markDone))
}
