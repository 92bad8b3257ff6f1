package consume

import (
	"cmp"
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// TriggerService is the Service of one trigger's dispatcher, with the methods that only dispatchers need.
type TriggerService struct{ Service }

// NewTriggerService returns a service that shares the caches and cursor queues of s. It looks up topics with t, and delivers
// bodies that exceed the default response size by reference. With separateClaims no two responses share a claim, so
// that counting claims counts responses. The service forwards nothing, because all requests of a dispatcher come from one process.
func NewTriggerService(s *Service, t Catalog, separateClaims bool) *TriggerService {
	return &TriggerService{Service{
		process: s.process, Catalog: t, Views: s.Views.ForDispatcher(t), Mover: s.newMover(t), separateClaims: separateClaims,
		consumers: noopPresence{}, forDispatcher: true,
	}}
}

// noopPresence is the presenceRecorder of a dispatcher. A status finds the trigger in the subscription, so the dispatcher
// need not be recorded as a consumer. Forwarded requests use it too, because their sender records them.
type noopPresence struct{}

func (noopPresence) NoteRequest(queue.SubscriptionID, string)   {}
func (noopPresence) NoteEmptyPoll(queue.SubscriptionID, string) {}

// ClaimIfQuiet claims only if all waiting messages are new and in one segment, and if admit agrees. admit receives the
// segment's head, the number of responses in flight, and the number of responses that the waiting messages would fill.
// No new message is claimed between those counts and this claim.
//
// Unless the result has More set, nothing else is waiting, and nothing will become due except those claims. in.Wait and
// in.Ack are ignored. Errors are as for Claim.
func (s *TriggerService) ClaimIfQuiet(ctx context.Context, in ClaimRequest, admit func(h *record.Head, claims, waiting int) bool) (Claimed, error) {
	declined := Claimed{More: true}
	req, err := s.newClaimRequest(&in)
	if err != nil {
		return declined, err
	}
	m, sub, err := s.openFor(ctx, &req)
	if err != nil {
		return declined, err
	}
	if m, sub, err = m.ViewFor(ctx, sub); err != nil {
		return declined, err
	}
	pass := s.newClaimPass(&req, m, sub, nil)
	now := pass.now
	segs := s.Cursors.UndrainedSegments(m, sub)
	isHeld := pass.paused() || sub.Seek != nil
	if len(segs) != 1 || m.IsView() || isHeld || sub.HasRateLimit() || m.Topic.NeedsPromotion(now) || !pass.checkResultTopic(ctx) {
		return declined, nil
	}
	turn := &segmentTurn{seg: segs[0]}
	if err = turn.read(ctx, &s.Service, m, sub, now); err == nil {
		err = turn.view.LoadHead(ctx)
	}
	if err != nil {
		return declined, err
	}

	head := turn.view.Head
	cur := cmp.Or(turn.first, cursors.Initial(sub, turn.seg, head))
	claims := len(cur.Claims)
	if !s.separateClaims {
		claims = cur.InFlight()
	}
	waiting := (turn.view.CountFrom(cur.Next) + pass.MessagesLeft - 1) / pass.MessagesLeft
	if head.Sealed || turn.beyondHead || !onlyLiveClaims(cur, now) || !admit(head, claims, waiting) {
		return declined, nil
	}

	attempt := turn.attemptOnFirstRecord()
	p, err := pass.plan(ctx, attempt, turn.first, pass.MessagesLeft)
	if err != nil || !p.hasChanges() {
		// A claim in flight may belong to a dispatcher that has died, unless it has only just taken the last commit.
		return Claimed{More: cur.Next < head.Next || claims > 0 && now.Sub(head.LastAppend) > logview.HeadMaxAge}, err
	}
	p.stampLastClaim(now)
	cur, written, err := p.write(ctx)
	if err != nil || cur == nil {
		return declined, err
	}
	result := Claimed{More: cur.Next < head.Next || !onlyLiveClaims(cur, now)}
	if written {
		pass.accept(p)
		s.storeExpired(ctx, sub, turn.view, attempt.result.expired)
		if err = pass.checkJobs(ctx); err == nil {
			result.Deliveries, err = pass.deliver(ctx)
		}
		result.More = result.More || err != nil || slices.ContainsFunc(pass.claims, func(pc plannedClaim) bool { return len(pc.undelivered) > 0 })
	}
	return result, err
}

// onlyLiveClaims reports whether every message below the cursor's Next is either done or in a live claim of its first
// record.
func onlyLiveClaims(cur *record.Cursor, now queue.Millis) bool {
	return cur.Leaves.End == 0 && len(cur.Retries) == 0 && cursors.CountLive(cur, now) == cur.InFlight()
}
