package consume

import (
	"context"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/cursors"
	"github.com/spillway-mq/spillway/internal/engine/logview"
	"github.com/spillway-mq/spillway/internal/engine/ownership"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// maxClaimCallAge, plus the commit interval, is how long the owner assumes that the sender of a claim still waits. It
	// must not exceed the Router's timeout. A sender whose clock is further behind than this claims for itself.
	maxClaimCallAge = time.Second
	// maxAttachedBytes limits the batches of a response.
	maxAttachedBytes = 4 << 20
	// A batch above smallBatchBytes is attached only if it is at most maxAttachedRatio times as large as the run. Otherwise
	// it would travel once for each of many claims, and it is cheaper for the sender to read and cache it.
	smallBatchBytes  = 32 << 10
	maxAttachedRatio = 32
)

// cursorCall is the request of ownership.MethodAck, and a part of claimCall.
type cursorCall struct {
	// The names are only used to find the IDs in State, for which the sender has authorized its client.
	Topic        string            `json:"topic"`
	Subscription string            `json:"subscription"`
	State        subscriptionState `json:"state"`
	Segment      queue.SegmentID   `json:"segment"`
	Scope        record.Scope      `json:"scope,omitempty"`
	Sent         queue.Millis      `json:"sent"`
	Acks         []queue.Receipt   `json:"acks,omitempty"`
}

// subscriptionState differs between two servers if only one has seen a pause, purge, seek, seal or change of settings.
type subscriptionState struct {
	Topic        queue.TopicID        `json:"topic"`
	TopicVersion meta.Version         `json:"topic_version"`
	ID           queue.SubscriptionID `json:"id"`
	Modified     queue.Millis         `json:"modified"`
	Paused       bool                 `json:"paused,omitempty"`
}

func stateOf(m *topics.Map, sub *record.Subscription) subscriptionState {
	return subscriptionState{Topic: m.ID(), TopicVersion: m.Version, ID: sub.ID, Modified: sub.Modified, Paused: sub.Paused}
}

// claimCall is the request of ownership.MethodClaim. It has the state of the sender's claimPass.
type claimCall struct {
	cursorCall
	Tag         []byte              `json:"tag"`
	Consumer    record.ConsumerHash `json:"consumer,omitzero"`
	Budget      cursors.Budget      `json:"budget"`
	Visibility  time.Duration       `json:"visibility,omitempty"`
	StayVisible bool                `json:"stay_visible,omitempty"`
	FIFO        bool                `json:"fifo,omitempty"`
	HasClaims   bool                `json:"has_claims,omitempty"`
	Waited      bool                `json:"waited,omitempty"`
	Drained     []queue.SegmentID   `json:"drained,omitempty"`
}

// claimReply has the state of the owner's claimPass. It carries no error: unless Served is set, the sender makes an
// attempt of its own and reports the result of that.
type claimReply struct {
	Served bool             `json:"served"`
	Claims []forwardedClaim `json:"claims,omitempty"`
	// Cached has the ref of each attachment, and Acked a result for each of the call's Acks.
	Cached []*record.Ref `json:"cached,omitempty"`
	Acked  []bool        `json:"acked,omitempty"`
	// Outdated says that the owner has a newer subscriptionState.
	Outdated bool `json:"outdated,omitempty"`

	Budget          cursors.Budget `json:"budget"`
	NextDue         queue.Millis   `json:"next_due,omitempty"`
	Advanced        bool           `json:"advanced,omitempty"`
	AtInFlightLimit bool           `json:"at_in_flight_limit,omitempty"`
	AtRateLimit     bool           `json:"at_rate_limit,omitempty"`
	Incomplete      bool           `json:"incomplete,omitempty"`
	StaleMap        bool           `json:"stale_map,omitempty"`
	Drained         bool           `json:"drained,omitempty"`
	Waited          bool           `json:"waited,omitempty"`
}

// forwardedClaim is a plannedClaim that the owner has written.
type forwardedClaim struct {
	Claim    record.Claim  `json:"claim"`
	Runs     []logview.Run `json:"runs"`
	RevertTo record.Retry  `json:"revert_to,omitzero"`
}

// ackReply lists the claims whose receipts were all acknowledged. The sender repeats the others, to learn their errors.
type ackReply struct {
	Confirmed []queue.ClaimID `json:"confirmed"`
}

// ServeClaim claims from one segment for another server, together with the requests of this one. It implements
// ownership.MethodClaim.
func (s *Service) ServeClaim(ctx context.Context, request []byte) ([]byte, error) {
	var call claimCall
	if _, err := ownership.Decode(request, &call); err != nil {
		return nil, err
	}
	ctx = topics.WithScope(ctx, call.Scope)
	abandoned := func() bool {
		return ctx.Err() != nil || s.Clock.Millis().Sub(call.Sent) >= maxClaimCallAge+s.CommitInterval
	}
	c := s.newForwardedPass(ctx, &call)
	if c == nil || abandoned() {
		return ownership.Encode(claimReply{})
	}
	if c.sub.ID == call.State.ID && !c.paused() {
		s.Cursors.LoadDrained(c.sub)
		for _, id := range call.Drained {
			s.Cursors.AddDrained(c.sub.ID, id)
		}
		c.fail(s.local.claim(ctx, c, &candidate{seg: c.m.Segment(call.Segment)}))
	}
	if abandoned() || c.err != nil && len(c.claims) == 0 {
		s.revertClaims(ctx, c.claims)
		return ownership.Encode(claimReply{})
	}
	return c.encodeReply(&call)
}

// newForwardedPass returns a pass whose map is at least as new as the sender's and has the call's segment, or else nil.
func (s *Service) newForwardedPass(ctx context.Context, call *claimCall) *claimPass {
	req := claimRequest{
		topic: call.Topic, subscription: call.Subscription, limits: call.Budget,
		visibility: call.Visibility, stayVisible: call.StayVisible, fifo: call.FIFO, consumer: call.Consumer,
	}
	m, sub := s.openForwarded(ctx, &req, call.State)
	if m == nil || m.ID() != call.State.Topic {
		return nil
	}
	m, sub, err := m.ViewFor(ctx, sub)
	if err != nil || m.Segment(call.Segment) == nil {
		return nil
	}
	c := s.newClaimPass(&req, m, sub, newPiggybackedAcks(call.Acks))
	c.tag, c.senderHasClaims, c.waited = call.Tag, call.HasClaims, call.Waited
	return c
}

// openForwarded opens a subscription in the sender's state or a newer one. It returns nil if it cannot.
func (s *Service) openForwarded(ctx context.Context, req *claimRequest, sender subscriptionState) (*topics.Map, *record.Subscription) {
	m, sub, err := s.openFor(ctx, req)
	if err == nil && stateOf(m, sub) == sender {
		return m, sub
	}
	// Versions have no order, so only the store can tell which server is behind.
	latest, err := s.Topics.Reload(ctx, req.topic)
	if err != nil || latest.Subscriptions[req.subscription] == nil {
		return nil, nil
	}
	// A coalesced group uses the map that was opened last, so the new state must have reached the cache.
	m, sub, err = s.openFor(ctx, req)
	if err != nil || stateOf(m, sub) != stateOf(latest, latest.Subscriptions[req.subscription]) {
		return nil, nil
	}
	return m, sub
}

// encodeReply attaches only cached batches, so that a slow object store cannot make the call time out.
func (c *claimPass) encodeReply(call *claimCall) ([]byte, error) {
	reply := claimReply{
		Served: true, Outdated: stateOf(c.m, c.sub) != call.State, Budget: c.Budget, NextDue: c.nextDue, Advanced: c.advanced,
		AtInFlightLimit: c.atInFlightLimit, AtRateLimit: c.atRateLimit, Incomplete: c.incomplete,
		StaleMap: c.staleMap, Drained: c.drained[call.Segment], Waited: c.waited,
	}
	if c.acks != nil {
		reply.Acked = c.acks.done
	}
	var batches [][]byte
	attached, bytesLeft := make(map[logview.BatchLocation]bool), int64(maxAttachedBytes)
	for _, pc := range c.claims {
		reply.Claims = append(reply.Claims, forwardedClaim{Claim: pc.claim, Runs: pc.runs, RevertTo: pc.revertTo})
		for _, run := range pc.runs {
			ref, limit := run.Loc.Ref, min(bytesLeft, max(smallBatchBytes, maxAttachedRatio*run.Bytes))
			data, cached := c.s.Log.Cached(ref)
			if !cached || ref.Len > limit || attached[logview.LocationOf(ref)] {
				continue
			}
			attached[logview.LocationOf(ref)] = true
			bytesLeft -= ref.Len
			reply.Cached, batches = append(reply.Cached, ref), append(batches, data)
		}
	}
	return ownership.Encode(reply, batches...)
}

// ServeAck acknowledges the receipts of another server together with the requests of this one. It implements
// ownership.MethodAck. A late call does no harm, because an ack affects only what its claim still holds.
func (s *Service) ServeAck(ctx context.Context, request []byte) ([]byte, error) {
	var call cursorCall
	if _, err := ownership.Decode(request, &call); err != nil {
		return nil, err
	}
	ctx = topics.WithScope(ctx, call.Scope)
	var reply ackReply
	m, sub, err := s.Views.OpenSubscription(ctx, call.Topic, call.Subscription)
	if err != nil || m.ID() != call.State.Topic || sub.ID != call.State.ID {
		return ownership.Encode(reply)
	}
	groups, errs, err := s.groupReceipts(ctx, m, sub, call.Acks)
	if err != nil || slices.ContainsFunc(errs, func(err error) bool { return err != nil }) {
		return ownership.Encode(reply)
	}
	s.local.ack(ctx, groups, errs)
	for _, g := range groups {
		if !g.claimMissing && !slices.ContainsFunc(g.positions, func(pos int) bool { return errs[pos] != nil }) {
			reply.Confirmed = append(reply.Confirmed, g.claim)
		}
	}
	return ownership.Encode(reply)
}
