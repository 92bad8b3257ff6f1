package consume

import (
	"cmp"
	"context"
	"unicode/utf8"

	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/core/move"
	"github.com/spillway-mq/spillway/internal/core/rangeset"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Release returns claimed messages, so that they can be claimed again at once or after a delay. They move to the
// dead-letter topic instead if opts says so or their deliveries are exhausted. The other messages of their claim are
// not affected. Results are as for Extend. The cost is one read and one update per cursor record. A cancelled job only leaves its
// claim, and has CodeJobCancelled only with DeadLetter.
//
// In addition to Ack's errors, the request fails with Invalid for a delay or reason that is out of range, and for
// DeadLetter if the subscription has no dead-letter topic. If the dead-letter topic is missing or sealed, receipts fail
// with that error under DeadLetter; messages that are merely exhausted are kept, as they are when their claim expires.
func (s *Service) Release(ctx context.Context, topic, subscription string, receipts []queue.Receipt, opts ReleaseOptions) ([]error, error) {
	_, sub, err := s.Views.OpenToConsume(ctx, topic, subscription)
	if err != nil {
		return nil, err
	}
	if err := opts.validate(sub); err != nil {
		return nil, err
	}
	a := action{effect: returns, alone: opts.releaseAlone, plan: opts.planRelease, ifCancelled: endsQuietly}
	if opts.DeadLetter {
		a.ifCancelled = endsAndTells
	}
	return s.settle(ctx, topic, subscription, receipts, a)
}

// releaseAlone is the settleFunc of a release.
func (o *ReleaseOptions) releaseAlone(ctx context.Context, rs *receiptSet) (*record.Cursor, []record.OffsetRange, error) {
	cur, err := rs.s.Cursors.ReadWithRetry(ctx, rs.key())
	if err != nil || len(cursors.HeldBy(cur, rs.claim)) == 0 {
		return cur, nil, err
	}
	return rs.release(ctx, cur, o)
}

// planRelease is the planFunc of a release.
func (o *ReleaseOptions) planRelease(ctx context.Context, u *recordUpdate, rs *receiptSet, held []record.OffsetRange) (_ record.AckUpdate, err error) {
	update, claim := rs.newUpdate(), u.cur.Claims[rs.claim]
	if !o.deadLetters(rs.sub, claim) {
		update.Release = rs.withJitter(held, rs.retryFor(claim, o), o, maxJitterDelays)
		return update, nil
	}
	if u.view == nil {
		u.view = rs.s.Views.NewView(rs.m, rs.seg, rs.s.Clock.Millis()).ForSubscription(rs.sub)
	}
	var msgs []move.Message
	if room := move.MaxMessages - len(u.last.deadLetters); room > 0 {
		update.Done, msgs, err = rs.selectDeadLetters(ctx, u.view, claim, held, o, room)
	}
	update.All, u.last.deadLetters = true, append(u.last.deadLetters, msgs...)
	return update, err
}

// release dead-letters a set's messages, or turns them into retries. cur is the record that the caller read. Its
// results are those of a settleFunc.
func (rs *receiptSet) release(ctx context.Context, cur *record.Cursor, opts *ReleaseOptions) (*record.Cursor, []record.OffsetRange, error) {
	if opts.deadLetters(rs.sub, cur.Claims[rs.claim]) {
		before, moved, err := rs.releaseToDeadLetter(ctx, cur, opts)
		if opts.DeadLetter || !queue.Is(err, queue.KindNotFound) && !queue.Is(err, queue.KindSealed) {
			return before, moved, err
		}
	}
	return rs.releaseForRetry(ctx, cur, opts)
}

// deadLetters reports whether a release moves a claim's messages to the dead-letter topic.
func (o *ReleaseOptions) deadLetters(sub *record.Subscription, claim record.Claim) bool {
	return o.DeadLetter || !o.Uncounted && sub.Exhausted(claim.Attempt)
}

func (o *ReleaseOptions) validate(sub *record.Subscription) error {
	switch {
	case o.HasDelay && (o.Delay < 0 || o.Delay > queue.MaxReleaseDelay):
		limit := queue.MaxReleaseDelay.Seconds()
		return queue.Invalid("delay", limit, "must be 0 to %s seconds", queue.Plain(limit))
	case o.DeadLetter && sub.DeadLetterTopic == "":
		return queue.Invalid("dead_letter", nil, "the subscription has no dead-letter topic")
	case len(o.StackTrace) > queue.MaxStackTraceBytes:
		return queue.Invalid("stack_trace", queue.MaxStackTraceBytes, "is longer than %d bytes", queue.MaxStackTraceBytes)
	case !utf8.ValidString(o.StackTrace):
		return queue.Invalid("stack_trace", nil, "is not UTF-8")
	}
	return cursors.ValidateReason(o.Reason)
}

// reasonFor returns the reason to store for a claim's messages. A release without a reason keeps that of the previous
// failure, unless that was an expiry or a postponement and the release is a failure of its own.
func (o *ReleaseOptions) reasonFor(claim record.Claim) string {
	switch failure := cursors.LastFailure(claim.Reason); {
	case o.Uncounted && o.Reason == queue.ReasonInterrupted:
		return cursors.Interrupted(claim.Reason)
	case o.Reason != "":
		return o.Reason
	case o.Uncounted:
		return claim.Reason
	case failure == cursors.ReasonClaimExpired, failure == queue.ReasonPostponed:
		return ""
	default:
		return failure
	}
}

// releaseForRetry turns a set's messages into retries. cur is the record that the caller read. Its results are those
// of a settleFunc.
func (rs *receiptSet) releaseForRetry(
	ctx context.Context, cur *record.Cursor, opts *ReleaseOptions,
) (*record.Cursor, []record.OffsetRange, error) {
	retry, held := rs.retryFor(cur.Claims[rs.claim], opts), cursors.HeldBy(cur, rs.claim)
	update := rs.newUpdate()
	update.Release = rs.withJitter(rs.ranges, retry, opts, maxJitterDelays)
	before, unknown, err := rs.writeUpdate(ctx, update)
	if !unknown && queue.Is(err, queue.KindTooLarge) && (retry.Reason != "" || len(update.Release) > len(rs.ranges)) {
		retry.Reason = "" // the reason or the separate delays do not fit into the record, and the release matters more
		update.Release = rs.withJitter(rs.ranges, retry, opts, 1)
		before, unknown, err = rs.writeUpdate(ctx, update)
	}
	if err != nil {
		return cur, nil, err
	}
	if unknown {
		// Whatever the claim held and no longer holds has been released: by an earlier attempt, or by the claim's
		// expiry.
		rs.released = append(rs.released, rangeset.Intersect(held, rs.ranges)...)
	}
	// If the store applied the update twice, the first time shows only in retries that equal ours.
	return newerIfSplit(cur, before), append(cursors.HeldBy(before, rs.claim), rangeset.Intersect(held, retriesLike(before, update.Release))...), nil
}

// retryFor returns the retry that a claim's messages become when they are released. The caller sets its range.
func (rs *receiptSet) retryFor(claim record.Claim, opts *ReleaseOptions) record.Retry {
	delay := opts.Delay
	if !opts.HasDelay {
		delay = rs.sub.ReleaseDelay(claim.Attempt)
	}
	now := rs.s.Clock.Millis()
	retry := record.Retry{Attempts: claim.Attempt, Reason: opts.reasonFor(claim), NotBefore: now.Add(delay), FirstDelivered: claim.FirstDelivered}
	if opts.Uncounted {
		retry.Attempts--
	}
	askedForRetry := delay > 0 || opts.Reason == queue.ReasonPostponed
	if opts.Uncounted && !askedForRetry && claim.FirstDelivered != 0 {
		retry.FirstDelivered = rs.sub.FirstDeliveredOfRelease(&claim, now.Sub(claim.FirstDelivered))
	}
	return retry
}

// retriesLike returns the offsets of cur's retries that equal one of the templates in everything but their range. cur may be nil.
func retriesLike(cur *record.Cursor, templates []record.Retry) []record.OffsetRange {
	if cur == nil {
		return nil
	}
	wanted := make(map[record.Retry]bool)
	for _, template := range templates {
		template.OffsetRange = record.OffsetRange{}
		wanted[template] = true
	}
	var out []record.OffsetRange
	for _, r := range cur.Retries {
		offsets := r.OffsetRange
		r.OffsetRange = record.OffsetRange{}
		if wanted[r] {
			out = append(out, offsets)
		}
	}
	return out
}

// newerIfSplit returns the record in which a claim was found, or its newer state if it has been split since. The caller
// then sees that the claim may have moved to a leaf. The result is nil for a leaf that has been deleted, perhaps after a
// split.
func newerIfSplit(found, newer *record.Cursor) *record.Cursor {
	if cursors.MayHaveSplit(found, newer) && (newer != nil || found.Leaf != "") {
		return newer
	}
	return found
}

// releaseToDeadLetter moves a set's messages to the dead-letter topic, in as many transactions as that takes.
// Messages that have expired are marked as done without being moved. Its results are those of a settleFunc.
func (rs *receiptSet) releaseToDeadLetter(
	ctx context.Context, cur *record.Cursor, opts *ReleaseOptions,
) (*record.Cursor, []record.OffsetRange, error) {
	reader := *rs.sub
	if reader.Kept.MayBeIn(rs.seg.ID) { // a job that a seek has passed can still fail
		reader.Cut = nil
	}
	from := rs.moveSource(cur, rs.s.Views.NewView(rs.m, rs.seg, rs.s.Clock.Millis()).ForSubscription(&reader))
	u := rs.newUpdate()
	u.All = true
	plan := func(cur *record.Cursor, limit int) (_ meta.Op, msgs []move.Message, err error) {
		held := rangeset.Intersect(cursors.HeldBy(cur, rs.claim), rs.ranges)
		u.Done, msgs, err = rs.selectDeadLetters(ctx, from.View, cur.Claims[rs.claim], held, opts, limit)
		if err != nil || len(u.Done) == 0 {
			return nil, nil, err
		}
		return u, msgs, nil
	}
	commit := func(cur *record.Cursor, markDone meta.Op, msgs []move.Message) (*record.Cursor, error) {
		st := cursors.Settlement{Update: markDone, Read: cur}
		if len(msgs) > 0 {
			st.Commit = rs.s.Mover.DeadLetterCommit(ctx, from, msgs)
		}
		settled := rs.settleOnce(ctx, st)
		if settled.Err == nil {
			rs.released = append(rs.released, u.Done...)
		}
		return settled.After, settled.Err
	}
	after, err := rs.s.deadLetter(from, cur, plan, commit)
	if err != nil {
		return cur, nil, err
	}
	return newerIfSplit(cur, after), rangeset.Intersect(cursors.HeldBy(cur, rs.claim), cursors.DoneIn(after)), nil
}

// selectDeadLetters returns up to limit of the messages that a claim holds, as dead letters, and the offsets that are done once
// those are moved. These also include messages that have expired.
func (rs *receiptSet) selectDeadLetters(
	ctx context.Context, v *logview.View, claim record.Claim, held []record.OffsetRange, opts *ReleaseOptions, limit int,
) (done []record.OffsetRange, msgs []move.Message, _ error) {
	sel := &cursors.Selection{Limit: limit}
	sc := cursors.NewScanner(v, v.Now, cursors.Budget{MessagesLeft: limit})
	for _, r := range held {
		if _, err := sc.ScanRange(ctx, sel, r); err != nil {
			return nil, nil, err
		}
	}
	reason := cmp.Or(opts.reasonFor(claim), move.ReasonMaxDeliveries)
	if opts.DeadLetter {
		reason = cmp.Or(opts.Reason, move.ReasonRejected)
	}
	msgs = move.Selected(sel, claim.Attempt, reason)
	for i := range msgs {
		msgs[i].StackTrace = opts.StackTrace
	}
	return sel.Consumed(), msgs, nil
}

// moveSource names a record of the set's cursor as the origin of dead letters.
func (rs *receiptSet) moveSource(cur *record.Cursor, v *logview.View) move.Source {
	return move.Source{Map: rs.m, Subscription: rs.sub, Segment: rs.seg, Cursor: cur.Key(), View: v}
}
