package consume

import (
	"context"
	"sync"
	"time"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/ownership"
	"github.com/spillway-mq/spillway/internal/lib/keylock"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

// This file forwards claims and acks to the owner of their topic, whose side is in peer_serve.go. After any failure, the
// sender does the work itself.
//
// The owner runs a claim request until it has written claims, and returns those with the batches that it has cached. The sender
// delivers them like its own, so presigned URLs, memory limits and cancellation work as they do without an owner.

const (
	// claimTagBytes is the length of claimRequest.tag. The rest of a claim's ID distinguishes the claims of one call.
	claimTagBytes = 7
	// maxOwnerClockLag is how much longer than its sender an owner is assumed to regard a call as current.
	maxOwnerClockLag = 5 * time.Second
	// A call that ends a wait is repeated, because it can overtake its claim.
	endWaitAttempts = 5
	endWaitInterval = 200 * time.Millisecond
)

// findNewOwner looks up the topic's owner, and reports whether the request should go there. A request goes to each owner once. A
// long poll follows a change of the owner, with which it would otherwise compete until its time is up.
func (p *longPoll) findNewOwner(ctx context.Context) bool {
	if p.owner != nil && !p.ownerChanged() {
		return false
	}
	p.owner = new(p.s.router.Owner(p.m.ID()))
	p.stopWaiting(0)
	return *p.owner != "" && p.in.Selector == nil && !p.s.tooLateToWait(ctx)
}

func (p *longPoll) ownerChanged() bool {
	return p.owner != nil && *p.owner != p.s.Router.Owner(p.m.ID()) && !p.Expired()
}

// runAtOwner returns the request's result, or done=false if this process has to continue with the request.
func (p *longPoll) runAtOwner(ctx context.Context) (_ Claimed, done bool, err error) {
	s := p.s
	if ctx.Err() != nil {
		return Claimed{}, true, meta.Canceled(ctx, "claim")
	}
	s.consumers.NoteRequest(p.sub.ID, p.in.Consumer)
	reply := p.claimAtOwner(ctx, *p.owner)
	if reply.Outdated {
		_, _ = s.Catalog.Reload(ctx, p.in.Topic) // after a failure, the owner's next response says so again
	}

	result := reply.Result
	switch {
	case result == nil:
		return Claimed{}, false, nil
	case len(reply.Claims) > 0:
		pass := p.newPass()
		for _, c := range reply.Claims {
			pass.claims = append(pass.claims, plannedClaim{
				m: p.m, sub: p.sub, seg: c.Segment, Claim: c.Claim, Runs: c.Runs, RevertTo: c.RevertTo, RevertExceptions: c.RevertExceptions,
				progress: c.Progress,
			})
		}
		result.More = false
		result.Deliveries, err = pass.deliver(ctx)
		if len(result.Deliveries) == 0 && err == nil {
			return Claimed{}, false, nil // no body is readable, but those of later messages may be
		}
		p.claimedAtOwner = true
		s.consumers.NoteRequest(p.sub.ID, p.in.Consumer)
	case ctx.Err() != nil:
		return Claimed{}, true, meta.Canceled(ctx, "claim")
	case !result.End && !p.Expired():
		return Claimed{}, false, nil // the owner is stopping
	default:
		s.consumers.NoteEmptyPoll(p.sub.ID, p.in.Consumer)
	}
	p.finishAcks(ctx)
	result.Acked = p.acked
	return *result, true, err
}

// claimAtOwner sends the request, and returns an empty reply if the call fails.
func (p *longPoll) claimAtOwner(ctx context.Context, owner ownership.ServerID) (reply claimReply) {
	s := p.s
	random := p.req.consumer.Mark(s.IDs.Claim())
	call := claimCall{Request: *p.in, State: stateOf(p.m, p.sub), Scope: catalog.ScopeOf(ctx), Sent: s.Clock.Millis(), Tag: random[:claimTagBytes]}
	group, member := s.joinCallGroup(p.sub.ID, random[claimTagBytes:])
	if p.req.limits.MessagesLeft == 1 { // the member can name only one claim
		call.Group = member
	}
	call.Request.Wait = min(p.in.Wait, p.Remaining())
	if p.acks == nil {
		call.Request.Ack = nil // an earlier attempt has finished them
	}

	// The call outlasts a caller that cancels, because deliver needs the response to revert the claims.
	callCtx, endCall := context.WithCancel(context.WithoutCancel(ctx))
	var relay sync.WaitGroup
	if call.Request.Wait > 0 {
		relay.Go(func() {
			defer endCall()
			p.relayInterrupt(ctx, owner, call.Tag, callCtx.Done())
		})
	}
	batches, err := s.callOwner(callCtx, owner, ownership.MethodClaim, &call, &reply, call.Request.Wait)
	endCall()
	relay.Wait()
	keylock.Yield(ctx)

	var watch time.Duration
	if err != nil || len(reply.Cached) != len(batches) || !group.accept(reply.Claims) {
		reply = claimReply{}
		watch = call.Request.Wait + maxClaimCallAge + s.CommitInterval + maxOwnerClockLag // the owner reverts later claims itself
	}
	if reply.Result == nil { // an owner that responds may have lost the store after its write
		p.revertCall(ctx, call.Tag, group, watch)
	}
	for i, ref := range reply.Cached {
		s.Log.AddToCache(ref, batches[i])
	}
	if p.acks != nil {
		copy(p.acks.done, reply.Acked)
		p.acks.unconfirmed = true
	}
	return reply
}

// relayInterrupt ends the wait at the owner if it is interrupted here. Abandoning the call instead could lose a response with
// claims. It returns when the call is done, or should be abandoned because the owner does not react.
func (p *longPoll) relayInterrupt(ctx context.Context, owner ownership.ServerID, tag []byte, callDone <-chan struct{}) {
	select {
	case <-callDone:
		return
	case <-ctx.Done():
	case <-p.EndEarly:
	case <-p.s.Hub.Closed():
	}
	for range endWaitAttempts {
		if _, err := p.s.router.Call(context.WithoutCancel(ctx), owner, ownership.MethodEndWait, tag, 0); err != nil {
			return
		}
		select {
		case <-callDone:
			return
		case <-time.After(endWaitInterval + p.s.CommitInterval):
		}
	}
}

// preferredSegments returns the indexes of this server's share of a spread topic.
func (s *Service) preferredSegments(segs []*record.Segment) (indexes []int) {
	for i, seg := range segs {
		if s.router.Prefers(seg) {
			indexes = append(indexes, i)
		}
	}
	return indexes
}

// ackAtOwner returns the sets that the owner has not confirmed. The caller repeats them, and so learns their errors.
func (s *Service) ackAtOwner(ctx context.Context, sets []*receiptSet) (rest []*receiptSet) {
	m, sub := sets[0].m, sets[0].sub
	owner := s.router.Owner(m.ID())
	if owner == "" {
		return sets
	}
	call := ackCall{Topic: m.Name, Subscription: sub.Name, ID: sub.ID, Scope: catalog.ScopeOf(ctx), Receipts: mergedReceipts(sets)}
	var confirmed []bool
	_, err := s.callOwner(ctx, owner, ownership.MethodAck, &call, &confirmed, 0)
	for i, rs := range sets {
		if err != nil || len(confirmed) != len(sets) || !confirmed[i] {
			rs.unconfirmed = true
			rest = append(rest, rs)
		}
	}
	return rest
}

// callOwner decodes the response into reply, and returns its attachments.
func (s *Service) callOwner(
	ctx context.Context, owner ownership.ServerID, method ownership.Method, call, reply any, wait time.Duration,
) ([][]byte, error) {
	request, err := ownership.Encode(call)
	if err != nil {
		return nil, err
	}
	response, err := s.router.Call(ctx, owner, method, request, wait)
	if err != nil {
		return nil, err
	}
	return ownership.Decode(response, reply)
}
