package consume

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/core/ownership"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// maxClaimCallAge is how long a claim may take, in addition to its wait and the commit interval, before the owner treats it
	// as abandoned. It must not exceed the Router's timeout. A sender whose clock is further behind than this claims for itself.
	maxClaimCallAge = time.Second
	// maxAttachedBytes limits the batches of a response.
	maxAttachedBytes = 4 << 20
	// A batch above smallBatchBytes is attached only if it is at most maxAttachedRatio times as large as the run. Otherwise
	// it would travel once for each of many claims, and it is cheaper for the sender to read and cache it.
	smallBatchBytes  = 32 << 10
	maxAttachedRatio = 32
)

// subscriptionState differs between two servers if only one has seen a pause, purge, seek, seal or change of settings.
type subscriptionState struct {
	Topic        queue.TopicID        `json:"topic"`
	TopicVersion meta.Version         `json:"topic_version"`
	ID           queue.SubscriptionID `json:"id"`
	Modified     queue.Millis         `json:"modified"`
	Paused       bool                 `json:"paused,omitempty"`
}

func stateOf(m *catalog.Map, sub *record.Subscription) subscriptionState {
	return subscriptionState{Topic: m.ID(), TopicVersion: m.Version, ID: sub.ID, Modified: sub.Modified, Paused: sub.Paused}
}

// claimCall is the request of ownership.MethodClaim.
type claimCall struct {
	// The names in Request must lead to the IDs in State, for which the sender has authorized its client.
	Request ClaimRequest      `json:"request"`
	State   subscriptionState `json:"state"`
	Scope   record.Scope      `json:"scope,omitempty"`
	Sent    queue.Millis      `json:"sent"`
	Tag     []byte            `json:"tag"`
	Group   groupMember       `json:"group,omitzero"`
}

// claimReply carries no error: without a Result, the sender makes an attempt of its own and reports the result of that.
type claimReply struct {
	Result *Claimed    `json:"result,omitempty"`
	Claims []peerClaim `json:"claims,omitempty"`
	// Cached has the ref of each attachment, and Acked says which of the request's receipts are acknowledged.
	Cached []*record.Ref `json:"cached,omitempty"`
	Acked  []bool        `json:"acked,omitempty"`
	// Outdated says that the owner has a newer subscriptionState.
	Outdated bool `json:"outdated,omitempty"`
}

// peerClaim is a plannedClaim that the owner has written.
type peerClaim struct {
	Segment          *record.Segment         `json:"segment"`
	Claim            record.Claim            `json:"claim"`
	Runs             []logview.Run           `json:"runs"`
	RevertTo         record.Retry            `json:"revert_to,omitzero"`
	RevertExceptions []record.Retry          `json:"revert_exceptions,omitempty"`
	Progress         map[queue.Offset][]byte `json:"progress,omitempty"`
}

// peerPoll is the additional state of a longPoll that serves another server. The poll ends if its names no longer lead to
// subscription, with errOwnerChanged, or with errSenderDelivers once it has claims.
type peerPoll struct {
	subscription queue.SubscriptionID
	claims       []plannedClaim
}

var (
	errSenderDelivers = errors.New("the sender delivers the claims")
	errOwnerChanged   = errors.New("the topic has another owner")
)

// ServeClaim runs the claim request of another server. It implements ownership.MethodClaim.
func (s *Service) ServeClaim(ctx context.Context, request []byte) ([]byte, error) {
	var call claimCall
	if _, err := ownership.Decode(request, &call); err != nil {
		return nil, err
	}
	if call.Request.Wait > 0 && s.AdmitPeerWait != nil {
		release, ok := s.AdmitPeerWait()
		if !ok {
			return ownership.Encode(claimReply{})
		}
		defer release()
	}
	ctx = catalog.WithScope(ctx, call.Scope)
	endWait := make(chan struct{})
	call.Request.EndWait = endWait
	s.peerWaits.Store(string(call.Tag), endWait)
	defer s.peerWaits.Delete(string(call.Tag))

	local := *s
	local.router, local.consumers = nil, noopPresence{}
	poll, err := local.newLongPoll(ctx, &call.Request)
	if err != nil {
		return nil, err
	}
	poll.req.tag, poll.req.group = call.Tag, call.Group
	poll.peer = &peerPoll{subscription: call.State.ID}
	if s.Router != nil {
		poll.owner = new(s.Router.Owner(call.State.Topic))
	}
	abandoned := func(wait time.Duration) bool {
		return ctx.Err() != nil || s.Clock.Millis().Sub(call.Sent) >= wait+maxClaimCallAge+s.CommitInterval
	}
	if current := s.catchUp(ctx, &call); !current || abandoned(0) {
		return ownership.Encode(claimReply{})
	}
	result, err := poll.run(ctx)

	reply := claimReply{Outdated: poll.sub == nil || stateOf(poll.m, poll.sub) != call.State}
	for _, err := range poll.acked {
		reply.Acked = append(reply.Acked, err == nil)
	}
	succeeded := (err == nil || errors.Is(err, errSenderDelivers)) && result.Subscription == call.State.ID
	if !succeeded || abandoned(call.Request.Wait) {
		s.revertClaims(ctx, poll.peer.claims)
		return ownership.Encode(reply)
	}
	if len(poll.peer.claims) > 0 {
		if moved, _ := poll.hasMoved(ctx); moved { // after an error, the sender makes an attempt of its own
			s.Revert(ctx, call.Request.Topic, call.Request.Subscription, receiptsOfClaims(poll.peer.claims), nil)
			reply.Outdated = true
			return ownership.Encode(reply)
		}
	}
	reply.Result = &result
	return s.encodeClaims(&reply, poll.peer.claims)
}

// ServeEndWait ends the wait of the claim with a tag, if there is one. It implements ownership.MethodEndWait.
func (s *Service) ServeEndWait(tag []byte) {
	waiting, _ := s.peerWaits.LoadAndDelete(string(tag))
	if endWait, ok := waiting.(chan struct{}); ok {
		close(endWait)
	}
}

// catchUp brings the cached subscription to the sender's state or a newer one, and reports whether it has succeeded.
func (s *Service) catchUp(ctx context.Context, call *claimCall) bool {
	topic, name := call.Request.Topic, call.Request.Subscription
	m, sub, err := s.Views.OpenSubscription(ctx, topic, name)
	if err == nil && stateOf(m, sub) == call.State {
		return true
	}
	// Versions have no order, so only the store can tell which server is behind.
	latest, err := s.Catalog.Reload(ctx, topic)
	if err != nil || latest.Subscriptions[name] == nil {
		return false
	}
	m, sub, err = s.Views.OpenSubscription(ctx, topic, name)
	return err == nil && stateOf(m, sub) == stateOf(latest, latest.Subscriptions[name])
}

// encodeClaims attaches only cached batches, so that a slow object store cannot make the call time out.
func (s *Service) encodeClaims(reply *claimReply, claims []plannedClaim) ([]byte, error) {
	var batches [][]byte
	attached, bytesLeft := make(map[logview.BatchLocation]bool), int64(maxAttachedBytes)
	for _, pc := range claims {
		reply.Claims = append(reply.Claims, peerClaim{
			Segment: pc.seg, Claim: pc.Claim, Runs: pc.Runs, RevertTo: pc.RevertTo, RevertExceptions: pc.RevertExceptions,
			Progress: pc.progress,
		})
		for _, run := range pc.Runs {
			ref, limit := run.Loc.Ref, min(bytesLeft, max(smallBatchBytes, maxAttachedRatio*run.Bytes))
			data, cached := s.Log.Cached(ref)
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

// ackCall is the request of ownership.MethodAck. The response says for each claim whether all of its receipts were acknowledged.
type ackCall struct {
	// The names must lead to ID, for which the sender has authorized its client.
	Topic        string               `json:"topic"`
	Subscription string               `json:"subscription"`
	ID           queue.SubscriptionID `json:"id"`
	Scope        record.Scope         `json:"scope,omitempty"`
	Receipts     []queue.Receipt      `json:"receipts"`
}

// ServeAck acknowledges the receipts of another server together with the requests of this one. It implements
// ownership.MethodAck. A late call does no harm, because an ack affects only what its claim still holds.
func (s *Service) ServeAck(ctx context.Context, request []byte) ([]byte, error) {
	var call ackCall
	if _, err := ownership.Decode(request, &call); err != nil {
		return nil, err
	}
	ctx = catalog.WithScope(ctx, call.Scope)
	var confirmed []bool
	m, sub, err := s.Views.OpenSubscription(ctx, call.Topic, call.Subscription)
	if err != nil || sub.ID != call.ID {
		return ownership.Encode(confirmed)
	}
	sets, errs, err := s.receiptSets(ctx, m, sub, call.Receipts)
	if err != nil || slices.ContainsFunc(errs, func(err error) bool { return err != nil }) {
		return ownership.Encode(confirmed)
	}
	s.ackHere(ctx, sets, errs)
	for _, rs := range sets {
		confirmed = append(confirmed, !rs.claimMissing && !slices.ContainsFunc(rs.positions, func(pos int) bool { return errs[pos] != nil }))
	}
	return ownership.Encode(confirmed)
}
