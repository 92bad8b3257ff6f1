package longpoll

import (
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/lib/notify"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Listener returns the store listener that wakes long polls after each write that may give one of them a message. It sends
// nothing for other writes, such as claims and most acks, because every signal makes the topic's polls read the store.
func Listener(hub *notify.Hub, clock queue.Clock) meta.Listener {
	l := listener{hub, clock}
	return meta.Listener{AfterWrite: l.afterWrite}
}

type listener struct {
	hub   *notify.Hub
	clock queue.Clock
}

// signal wakes the polls of a topic. It names one of the topic's segments instead if the op does not name the topic.
type signal struct {
	hub     *notify.Hub
	topic   queue.TopicID
	segment queue.SegmentID
}

func (s signal) send() {
	if s.topic != "" {
		s.hub.Signal(s.topic)
		return
	}
	s.hub.SignalSegment(s.segment)
	s.hub.Publish(notify.Hint{Kind: notify.KindSegment, Subject: string(s.segment)})
}

func (l listener) afterWrite(ctx context.Context, w meta.Write) {
	if !w.MayHaveCommitted() && !queue.Is(w.Err, queue.KindCanceled) && !mayBeRepeat(w.Err) {
		return
	}
	var previous signal
	for op, result := range w.Ops() {
		if s, wakes := l.signalFor(op, &result, w.Err); wakes && s != previous {
			sendOrDefer(ctx, s)
			previous = s
		}
	}
}

// mayBeRepeat reports whether a write may have been rejected because it has already been made. The original may have had no
// signal here: it arrived late, or it is another process's.
func mayBeRepeat(err error) bool {
	failed, ok := meta.AsConditionFailed(err)
	if !ok {
		return false
	}
	switch failed.Reason {
	case meta.ReasonDuplicate, meta.ReasonSequence, meta.ReasonMemberSequence, meta.ReasonClaim:
		return true
	default:
		return failed.Current == nil // for example, the delayed entry of a promotion is gone
	}
}

// signalFor returns the signal for an op, and whether the op needs one. err is the error of the whole write.
func (l listener) signalFor(op meta.Op, result *meta.Result, err error) (_ signal, wakes bool) {
	switch op := op.(type) {
	case record.Append:
		return signal{hub: l.hub, topic: op.Topic}, len(op.Refs) > 0
	case meta.Put:
		if entry, ok := op.Record.(*record.Delayed); ok {
			return signal{hub: l.hub, topic: entry.Topic}, DueSoon(entry.Visible, l.clock)
		}
	case record.AckUpdate:
		before, _ := result.Before.(*record.Cursor)
		return l.cursorSignal(op.Wake, op.Segment), l.ackWakes(&op, before)
	case record.ClaimUpdate:
		_, conflict := meta.AsConditionFailed(err) // the caller plans again, and conflicts between claims are common
		return l.cursorSignal(op.Wake, op.Segment), !conflict && l.claimWakes(&op)
	}
	return signal{}, false
}

func (l listener) cursorSignal(scope record.WakeScope, segment queue.SegmentID) signal {
	if scope.Topic == "" {
		return signal{hub: l.hub, segment: segment}
	}
	return signal{hub: l.hub, topic: scope.Topic}
}

// ackWakes reports whether an ack, a release or an extension concerns a poll. before is nil unless the write succeeded.
func (l listener) ackWakes(u *record.AckUpdate, before *record.Cursor) bool {
	if len(u.Done) > 0 && l.finishingUnblocks(u.Wake, u.Subscription) {
		return true
	}
	for i := range u.Release {
		if l.releaseWakes(&u.Release[i], u.Subscription) {
			return true
		}
	}
	if len(u.Extend) == 0 || !DueSoon(u.Until, l.clock) {
		return false
	}
	// Polls sleep until the claim's former expiry. An equal one means that an earlier attempt has shortened the claim.
	return before == nil || slices.ContainsFunc(before.Claims[u.Claim].Parts, func(p record.Part) bool { return p.Expires >= u.Until })
}

// claimWakes reports whether a ClaimUpdate concerns a poll. Most only take messages that were claimable. But one can also
// carry acks, release or shorten a claim that has not expired, or finish or advance a retry that is not due.
func (l listener) claimWakes(u *record.ClaimUpdate) bool {
	if len(u.Drop)+len(u.DropRetries) == 0 || u.Split != (record.Leaves{}) { // a split only moves messages to other records
		return false
	}
	now := l.clock.Millis()
	// endsEarly reports whether the update finishes offsets that were held until a time, or puts them back before that time.
	endsEarly := func(held record.OffsetRange, until queue.Millis) bool {
		if slices.ContainsFunc(u.Done, held.Overlaps) && l.finishingUnblocks(u.Wake, u.Subscription) {
			return true
		}
		return until > now && slices.ContainsFunc(u.AddRetries, func(r record.Retry) bool {
			return held.Overlaps(r.OffsetRange) && r.NotBefore != until && l.releaseWakes(&r, u.Subscription)
		})
	}
	for i := range u.Drop {
		for _, p := range u.Drop[i].Parts {
			if endsEarly(p.OffsetRange, p.Expires) || l.shortens(u, u.Drop[i].ID, p) {
				return true
			}
		}
	}
	return slices.ContainsFunc(u.DropRetries, func(r record.Retry) bool { return r.NotBefore > now && endsEarly(r.OffsetRange, r.NotBefore) })
}

// shortens reports whether u makes a part of a claim expire earlier, and soon.
func (l listener) shortens(u *record.ClaimUpdate, id queue.ClaimID, old record.Part) bool {
	i := slices.IndexFunc(u.Add, func(c record.Claim) bool { return c.ID == id })
	return i >= 0 && slices.ContainsFunc(u.Add[i].Parts, func(p record.Part) bool {
		return p.Overlaps(old.OffsetRange) && p.Expires < old.Expires && DueSoon(p.Expires, l.clock)
	})
}

// finishingUnblocks reports whether a poll may be waiting for messages of a subscription to be finished: for earlier
// messages of a key, for the end of a sealed topic, or for capacity under the in-flight limit.
func (l listener) finishingUnblocks(scope record.WakeScope, sub queue.SubscriptionID) bool {
	return !scope.Independent || l.hub.CapacityAwaited(sub)
}

func (l listener) releaseWakes(r *record.Retry, sub queue.SubscriptionID) bool {
	return DueSoon(r.NotBefore, l.clock) || l.hub.CapacityAwaited(sub)
}

// DueSoon reports whether a poll that is asleep now can still be waiting at the given time. Later polls read the store first.
func DueSoon(at queue.Millis, clock queue.Clock) bool {
	return at.Sub(clock.Millis()) <= queue.MaxWait
}
