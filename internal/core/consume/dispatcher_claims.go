package consume

import (
	"context"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Live claims count towards a trigger's concurrency. This file lets a dispatcher count them, and tells it when they end.

// JobEndWait is how long the dispatcher of an asynchronous trigger waits for a claim to expire, or for a retry to become due.
const JobEndWait = 5 * time.Second

// LiveClaims returns the number of messages in each live claim of a subscription, and when the first of them expires. It reads all
// records of its cursors.
func (s *TriggerService) LiveClaims(ctx context.Context, m *catalog.Map, sub *record.Subscription) (_ map[queue.ClaimID]int, firstExpiry queue.Millis, _ error) {
	live, now := make(map[queue.ClaimID]int), s.Clock.Millis()
	err := s.eachPart(ctx, m, sub, func(_ queue.SegmentID, claim *record.Claim, p record.Part) {
		if p.Expires > now {
			live[claim.ID] += p.Len()
			firstExpiry = queue.Earlier(firstExpiry, p.Expires)
		}
	})
	return live, firstExpiry, err
}

// JobClaim describes the claim of a job.
type JobClaim struct {
	HandedOver, Expires queue.Millis
	Unstarted           bool
}

// MissedJobs describes the claims that have expired before their start.
type MissedJobs struct {
	// HandedOver is that of the latest, or 0 if there are none.
	HandedOver queue.Millis
	// InDoubt is set if IsInDoubt holds for one.
	InDoubt bool
}

// LiveJobs returns the live claim of each message in flight.
// It reads what LiveClaims does, but its result does not depend on claim IDs, which change when a job is started.
func (s *TriggerService) LiveJobs(
	ctx context.Context, m *catalog.Map, sub *record.Subscription,
) (live map[queue.MessageID]JobClaim, missed MissedJobs, err error) {
	live = make(map[queue.MessageID]JobClaim)
	now := s.Clock.Millis()
	err = s.eachPart(ctx, m, sub, func(seg queue.SegmentID, claim *record.Claim, p record.Part) {
		job := JobClaim{HandedOver: claim.FirstDelivered, Expires: p.Expires, Unstarted: p.Excuse.IsUnstarted()}
		switch {
		case p.Expires > now:
			for off := p.Lo; off < p.Hi; off++ {
				live[queue.MessageID{Segment: seg, Offset: off}] = job
			}
		case job.Unstarted:
			missed.HandedOver = max(missed.HandedOver, job.HandedOver)
			missed.InDoubt = missed.InDoubt || IsInDoubt(claim)
		}
	})
	return live, missed, err
}

// eachPart visits the parts of all claims. It may visit one twice if a split moves it meanwhile.
func (s *TriggerService) eachPart(
	ctx context.Context, m *catalog.Map, sub *record.Subscription, visit func(queue.SegmentID, *record.Claim, record.Part),
) error {
	m, sub, err := m.ViewFor(ctx, sub)
	if err != nil {
		return err
	}
	visitRecord := func(cur *record.Cursor) {
		for _, claim := range cur.Claims {
			for _, p := range claim.Parts {
				visit(cur.Segment, &claim, p)
			}
		}
	}
	for segs := range slices.Chunk(s.Cursors.UndrainedSegments(m, sub), meta.MaxGetKeys) {
		keys := make([]meta.Key, len(segs))
		for i, seg := range segs {
			keys[i] = record.CursorKey(sub.ID, seg.ID)
		}
		items, err := s.Meta.GetAll(ctx, keys)
		if err != nil {
			return err
		}
		for _, item := range items {
			cur, ok := item.Record.(*record.Cursor)
			if !ok {
				continue
			}
			visitRecord(cur)
			for leaf, err := range s.Cursors.AllLeaves(ctx, cur) {
				if err != nil {
					return err
				}
				visitRecord(leaf)
			}
		}
	}
	return nil
}

// reportJobsEnded calls Deps.JobsEnded if one of a request's results may have ended a job.
func (s *Service) reportJobsEnded(ctx context.Context, m *catalog.Map, sub *record.Subscription, results []error, retried bool) {
	mayHaveEnded := func(err error) bool {
		return err == nil || IsJobCancelled(err) || queue.Is(err, queue.KindOutcomeUnknown)
	}
	if sub.Policy().LongClaims && !s.forDispatcher && s.JobsEnded != nil && slices.ContainsFunc(results, mayHaveEnded) {
		s.JobsEnded(ctx, m, sub, retried)
	}
}
