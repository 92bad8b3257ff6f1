package backlog

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/core/segment"
	"github.com/spillway-mq/spillway/internal/lib/parallel"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Cursors do not record how a message was finished. Unless the job index does, a dead letter is found in the dead-letter topic, and an
// ack is inferred when every other way can be ruled out.

// outcomeMargin allows for the clocks of other processes, and for their cached settings.
const outcomeMargin = 10 * time.Second

// Outcome says how a subscription has finished a message.
type Outcome struct {
	// Kind is as wire.MessageStatus.Outcome.
	Kind string
	// Detail says why the outcome is unknown, as a clause that can follow "because".
	Detail string
	// DeadLetter is set for a dead letter, without Finished. It is in the topic DeadLetterTopic.
	DeadLetter      *DeadLetter
	DeadLetterTopic string
}

// InferOutcome returns the outcome of a message that MessageStatusIn has just reported as MessageFinished. It reads the heads of
// the dead-letter topic, and makes about deadLetterReads queries at most for the dead letters that are newer than the message.
//
// Errors: the stores'.
func (s *Service) InferOutcome(ctx context.Context, m *catalog.Map, sub *record.Subscription, msg PendingMessage) (Outcome, error) {
	doubt := whyMaybePassedOver(m, sub, msg)
	if sub.DeadLetters() {
		out, ruledOut, err := s.findDeadLetter(ctx, m, sub, msg)
		switch {
		case queue.Is(err, queue.KindNotFound), queue.Is(err, queue.KindCorrupt):
			// The state of the message does not depend on the dead-letter topic.
			doubt = cmp.Or(doubt, "the dead-letter topic is missing or damaged")
		case err != nil, out.DeadLetter != nil:
			return out, err
		case !ruledOut:
			doubt = cmp.Or(doubt, "its dead letter may have been removed, for example by a purge or by retention, or be too far back to find")
		}
	}
	if doubt != "" {
		return Outcome{Kind: wire.OutcomeUnknown, Detail: doubt}, nil
	}
	return Outcome{Kind: wire.OutcomeAcknowledged}, nil
}

// whyMaybePassedOver says why a message may have been finished without an ack, and without a dead letter in the
// subscription's current dead-letter topic. It returns "" if that is ruled out.
func whyMaybePassedOver(m *catalog.Map, sub *record.Subscription, msg PendingMessage) string {
	seg := m.Segment(msg.ID.Segment)
	switch {
	case seg != nil && (sub.StartsAfter(seg) || msg.ID.Offset < sub.Cut[seg.ID]):
		return "the message precedes the subscription's start, or the position of its latest seek or purge"
	case seg == nil, msg.Visible == 0:
		return "the message can no longer be read"
	case sub.Modified != sub.Created && msg.Visible <= sub.Modified.Add(outcomeMargin):
		return "the subscription has changed since about when the message was sent, and may have had another filter or dead-letter topic"
	case m.Topic.AgeRaised != 0 && msg.Visible <= m.Topic.AgeRaised:
		return "the topic had a shorter retention, which may have hidden the message from consumers"
	case sub.Trigger != nil && (!sub.DeadLetters() || sub.Trigger.SNS.Protocol != ""):
		return "the subscription's trigger may have dropped the message, or moved it to an SNS subscriber's dead-letter queue"
	}
	return ""
}

// findDeadLetter searches the dead-letter topic for a message. If it is not found, ruledOut says that it has never been there.
func (s *Service) findDeadLetter(
	ctx context.Context, source *catalog.Map, sub *record.Subscription, msg PendingMessage,
) (out Outcome, ruledOut bool, _ error) {
	dead, err := s.Catalog.DeadLetterTopic(ctx, source, sub)
	if err != nil {
		return Outcome{}, false, err
	}
	firstClaimable := max(msg.Visible, sub.Created)
	after := firstClaimable.Add(-outcomeMargin)
	segments := slices.DeleteFunc(slices.Clone(dead.Segments), func(seg *record.Segment) bool { return seg.Sealed != 0 && seg.Sealed <= after })
	searches, err := parallel.Map(segments, func(seg *record.Segment) (*deadLetterSearch, error) {
		q := &deadLetterSearch{id: msg.ID.String(), scan: deadLetterScan{log: s.Views.Log, source: source, subscription: sub.Name, after: after}}
		err := q.run(ctx, s.Views.NewView(dead, seg, s.Clock.Millis()), seg, max(1, deadLetterReads/len(segments)))
		return q, err
	})
	ruledOut = dead.Topic.Created <= firstClaimable // otherwise it may have replaced a topic that had the dead letter
	for i := range searches {
		if found := searches[i].found; found != nil {
			return Outcome{Kind: wire.OutcomeDeadLettered, DeadLetter: found, DeadLetterTopic: dead.Name}, false, nil
		}
		ruledOut = ruledOut && !searches[i].inconclusive
	}
	return Outcome{}, ruledOut, err
}

// deadLetterSearch looks for the dead letter of one message in one segment.
type deadLetterSearch struct {
	id   string
	scan deadLetterScan

	found *DeadLetter
	// reachedOlder is set once the search has seen a ref from before the message.
	reachedOlder bool
	// inconclusive is set if the segment may have had the dead letter, although it was not found.
	inconclusive bool
}

func (q *deadLetterSearch) run(ctx context.Context, v *logview.View, seg *record.Segment, maxReads int) error {
	partial, err := WalkRefsBackwards(ctx, q.scan.log, v, maxReads, q.visit)
	if err != nil {
		return err
	}
	missesSuccessors := v.Head.Sealed && seg.Sealed == 0 // the cached map is from before a split or a merge
	truncated := v.Start > 0 && v.Head.LastAppend > q.scan.after
	lostPredecessor := slices.ContainsFunc(seg.Predecessors, func(id queue.SegmentID) bool { return v.Map.Segment(id) == nil })
	q.inconclusive = q.inconclusive || partial || missesSuccessors || !q.reachedOlder && (truncated || lostPredecessor)
	return nil
}

// visit examines refs, newest first, and reports whether earlier refs may have the dead letter.
func (q *deadLetterSearch) visit(v *logview.View, refs []segment.Located) bool {
	for _, loc := range slices.Backward(refs) {
		if loc.End() <= v.Start {
			return false
		}
		headers := batch.Headers(loc.Ref.Headers)
		sourceID, isDeadLetter := headers.Get(queue.HeaderDeadSourceID)
		subscription, _ := headers.Get(queue.HeaderDeadSubscription)
		switch {
		case loc.Ref.VisibleAt() <= q.scan.after:
			q.reachedOlder = true
			return false
		case !isDeadLetter: // compaction may have replaced dead letters with this ref
			q.inconclusive = true
		case sourceID != q.id || subscription != q.scan.subscription:
		case !q.scan.isFromSource(headers) || v.Unavailable(loc.Ref, v.Now): // it is a fork's, or has expired
			q.inconclusive = true
		default:
			reason, _ := headers.Get(queue.HeaderDeadReason)
			q.found = &DeadLetter{ID: queue.MessageID{Segment: v.ID, Offset: loc.Offset}, MovedAt: loc.Ref.VisibleAt(), Reason: reason}
			return false
		}
	}
	return true
}
