package sim

import "github.com/spillway-mq/spillway/pkg/queue"

// After a failed call, the sender and the owner both revert the claims that the call has made. This file checks that they
// never revert what a client has received, which would hand a message to two consumers at once.

// claimedMessage is a message within one claim.
type claimedMessage struct {
	claim  queue.ClaimID
	offset queue.Offset
}

// claimFate is what a server has done with a claimed message.
type claimFate string

const (
	fateDelivered claimFate = "delivered"
	fateReverted  claimFate = "reverted"
)

// noteFate does nothing unless the run has owners.
func (p *peers) noteFate(m claimedMessage, fate claimFate) {
	if p == nil {
		return
	}
	if earlier, ok := p.fates[m]; ok && earlier != fate {
		p.w.violation("two claims", "offset %d of claim %s is %s, but was %s", m.offset, m.claim, fate, earlier)
	}
	p.fates[m] = fate
}

// noteUncountedRelease records a release that takes back a delivery, unless a client has asked for it.
func (p *peers) noteUncountedRelease(m claimedMessage) {
	if p == nil {
		return
	}
	if kind := p.opKinds[p.w.model.cause.label]; kind == "claim" || kind == "serve-claim" {
		p.w.count("messages reverted by " + kind)
		p.noteFate(m, fateReverted)
	}
}
