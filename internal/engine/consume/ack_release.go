package consume

import (
	"cmp"
	"context"
	"unicode/utf8"

	"github.com/spillway-mq/spillway/internal/engine/cursors"
	"github.com/spillway-mq/spillway/internal/engine/move"
	"github.com/spillway-mq/spillway/internal/engine/rangeset"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Release returns claimed messages, so that they can be claimed again at once or after a delay. They move to the
// dead-letter topic instead if opts says so or their deliveries are exhausted. The other messages of their claim are
// not affected. Results are as for Extend. The cost is one read and one update per claim.
//
// In addition to Ack's errors, the request fails with Invalid for a delay or reason that is out of range, and for
// DeadLetter if the subscription has no dead-letter topic. If the dead-letter topic is missing or sealed, receipts fail
// with that error under DeadLetter; messages that are merely exhausted are kept, as they are when their claim expires.
func (s *Service) Release(ctx context.Context, topic, subscription string, receipts []queue.Receipt, opts ReleaseOptions) ([]error, error) {
	_, sub, err := s.Views.OpenSubscription(ctx, topic, subscription)
	if err != nil {
		return nil, err
	}
	if err := opts.validate(sub); err != nil {
		return nil, err
	}
	return s.settle(ctx, topic, subscription, receipts, func(ctx context.Context, g *receiptGroup) (*record.Cursor, []record.OffsetRange, error) {
		cur, err := s.Cursors.ReadWithRetry(ctx, g.key())
		if err != nil || len(cursors.HeldBy(cur, g.claim)) == 0 {
			return cur, nil, err
		}
		return g.release(ctx, cur, &opts)
	})
}

// release dead-letters a group's messages, or turns them into retries. cur is the record that the caller read. Its
// results are those of a settleFunc.
func (g *receiptGroup) release(ctx context.Context, cur *record.Cursor, opts *ReleaseOptions) (*record.Cursor, []record.OffsetRange, error) {
	if opts.deadLetters(g.sub, cur.Claims[g.claim]) {
		before, moved, err := g.releaseToDeadLetter(ctx, cur, opts)
		if opts.DeadLetter || !queue.Is(err, queue.KindNotFound) && !queue.Is(err, queue.KindSealed) {
			return before, moved, err
		}
	}
	return g.releaseForRetry(ctx, cur, opts)
}

// deadLetters reports whether a release moves a claim's messages to the dead-letter topic.
func (o *ReleaseOptions) deadLetters(sub *record.Subscription, claim record.Claim) bool {
	return o.DeadLetter || !o.Uncounted && sub.Exhausted(claim.Attempt)
}

func (o *ReleaseOptions) validate(sub *record.Subscription) error {
	switch {
	case o.HasDelay && (o.Delay < 0 || o.Delay > queue.MaxVisibilityTimeout):
		limit := queue.MaxVisibilityTimeout.Seconds()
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
	if o.Reason != "" || !o.Uncounted && (claim.Reason == cursors.ReasonClaimExpired || claim.Reason == queue.ReasonPostponed) {
		return o.Reason
	}
	return claim.Reason
}

// releaseForRetry turns a group's messages into retries. cur is the record that the caller read. Its results are those
// of a settleFunc.
func (g *receiptGroup) releaseForRetry(
	ctx context.Context, cur *record.Cursor, opts *ReleaseOptions,
) (*record.Cursor, []record.OffsetRange, error) {
	retry, held := g.retryFor(cur.Claims[g.claim], opts), cursors.HeldBy(cur, g.claim)
	update := g.newUpdate()
	update.Release = g.withJitter(retry, opts, maxJitterGroups)
	before, unknown, err := g.writeSettle(ctx, update, max(firstDue(update.Release), 1))
	if !unknown && queue.Is(err, queue.KindTooLarge) && (retry.Reason != "" || len(update.Release) > len(g.ranges)) {
		retry.Reason = "" // the reason or the separate delays do not fit into the record, and the release matters more
		update.Release = g.withJitter(retry, opts, 1)
		before, unknown, err = g.writeSettle(ctx, update, max(firstDue(update.Release), 1))
	}
	if err != nil {
		return cur, nil, err
	}
	if unknown {
		// Whatever the claim held and no longer holds has been released: by an earlier attempt, or by the claim's
		// expiry.
		g.released = append(g.released, rangeset.Intersect(held, g.ranges)...)
	}
	// If the store applied the update twice, the first time shows only in retries that equal ours.
	return newerIfSplit(cur, before), append(cursors.HeldBy(before, g.claim), rangeset.Intersect(held, retriesLike(before, update.Release))...), nil
}

// retryFor returns the retry that a claim's messages become when they are released. The caller sets its range.
func (g *receiptGroup) retryFor(claim record.Claim, opts *ReleaseOptions) record.Retry {
	delay := opts.Delay
	if !opts.HasDelay {
		delay = g.sub.RetryDelay(claim.Attempt)
	}
	now := g.s.Clock.Millis()
	retry := record.Retry{Attempts: claim.Attempt, Reason: opts.reasonFor(claim), NotBefore: now.Add(delay), FirstDelivered: claim.FirstDelivered}
	if opts.Uncounted {
		retry.Attempts--
	}
	askedForRetry := delay > 0 || opts.Reason == queue.ReasonPostponed
	if opts.Uncounted && !askedForRetry && claim.FirstDelivered != 0 {
		retry.FirstDelivered = g.sub.FirstDeliveredOfRelease(&claim, now.Sub(claim.FirstDelivered))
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

// releaseToDeadLetter moves a group's messages to the dead-letter topic, in as many transactions as that takes.
// Messages that have expired are marked as done without being moved. Its results are those of a settleFunc.
func (g *receiptGroup) releaseToDeadLetter(
	ctx context.Context, cur *record.Cursor, opts *ReleaseOptions,
) (*record.Cursor, []record.OffsetRange, error) {
	reason := cmp.Or(opts.reasonFor(cur.Claims[g.claim]), move.ReasonMaxDeliveries)
	if opts.DeadLetter {
		reason = cmp.Or(opts.Reason, move.ReasonRejected)
	}
	trace := g.s.storableStackTrace(ctx, opts.StackTrace)
	v := g.s.Views.NewView(g.m, g.seg, g.s.Clock.Millis())
	from := move.Source{Map: g.m, Subscription: g.sub, Segment: g.seg, Cursor: g.key(), View: v}
	u := g.newUpdate()
	plan := func(cur *record.Cursor, limit int) (meta.Op, []move.Message, error) {
		sel := &cursors.Selection{Limit: limit}
		sc := cursors.NewScanner(v, v.Now, cursors.Budget{MessagesLeft: limit})
		for _, r := range rangeset.Intersect(cursors.HeldBy(cur, g.claim), g.ranges) {
			if _, err := sc.ScanRange(ctx, sel, r); err != nil {
				return nil, nil, err
			}
		}
		if len(sc.Selections) == 0 {
			return nil, nil, nil
		}
		u.Done, u.All = sel.Consumed(), true
		msgs := move.Selected(sel, cur.Claims[g.claim].Attempt, reason)
		for i := range msgs {
			msgs[i].StackTrace = trace
		}
		return u, msgs, nil
	}
	after, err := g.s.deadLetter(ctx, from, cur, plan, func() { g.released = append(g.released, u.Done...) })
	if err != nil {
		return cur, nil, err
	}
	if g.sub.TracksKeys() {
		g.s.Cursors.SplitOrPrune(ctx, g.sub, cur, after) // otherwise the key would wait until the claim's expiry time
	}
	return newerIfSplit(cur, after), rangeset.Intersect(cursors.HeldBy(cur, g.claim), cursors.DoneIn(after)), nil
}

// storableStackTrace returns trace if the format level allows it, and otherwise "". Older programs would leave the trace on
// a message that they redrive. If the level cannot be read, the release matters more than its trace.
func (s *Service) storableStackTrace(ctx context.Context, trace string) string {
	if trace == "" {
		return ""
	}
	if allowed, err := s.Format.AllowsCached(ctx, record.FormatConsumers); err != nil || !allowed {
		return ""
	}
	return trace
}
