package consume

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"time"

	"github.com/spillway-mq/spillway/internal/core/admission"
	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/longpoll"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// claimRequest is a validated ClaimRequest with its defaults applied. Only opened changes afterwards, and each pass
// has its own copy.
type claimRequest struct {
	topic, subscription string
	// limits is the budget that each pass starts with.
	limits      cursors.Budget
	visibility  time.Duration // 0 means the subscription's
	stayVisible bool
	fifo        bool
	byReference bool
	longPoll    bool
	selector    *Selector
	handOver    *HandOver
	freeSlots   *int
	consumer    record.ConsumerHash
	// tag is set in a request of another server. The IDs of its claims begin with tag, so that the sender can find them if the
	// response is lost.
	tag []byte
	// group is set if such a request may share a claim.
	group groupMember
	// drainOnly is set in the passes of Drain.
	drainOnly bool
	// largeByReference is ClaimRequest.LargeByReference.
	largeByReference bool
	// opened orders the requests of a process by when they last began to open their subscription.
	opened uint64
}

// openFor opens a request's subscription for its next pass.
func (s *Service) openFor(ctx context.Context, req *claimRequest) (*catalog.Map, *record.Subscription, error) {
	req.opened = s.opens.Add(1)
	return s.Views.OpenToConsume(ctx, req.topic, req.subscription)
}

func (s *Service) newClaimRequest(in *ClaimRequest) (claimRequest, error) {
	messages, bytes := cmp.Or(in.MaxMessages, queue.DefaultClaimMessages), cmp.Or(in.MaxBytes, queue.DefaultClaimBytes)
	if messages < 1 || messages > queue.MaxClaimMessages {
		return claimRequest{}, queue.Invalid("max_messages", queue.MaxClaimMessages, "must be 1 to %d, not %d", queue.MaxClaimMessages, messages)
	}
	if bytes < 1 || bytes > queue.MaxClaimBytes {
		return claimRequest{}, queue.Invalid("max_bytes", queue.MaxClaimBytes, "must be 1 to %d, not %d", queue.MaxClaimBytes, bytes)
	}
	if err := longpoll.ValidateWait(in.Wait); err != nil {
		return claimRequest{}, err
	}
	if in.Visibility != 0 {
		if err := validateVisibility(in.Visibility); err != nil {
			return claimRequest{}, err
		}
	}
	if n := len(in.Ack); n > queue.MaxClaimReceipts {
		return claimRequest{}, queue.Invalid("ack", queue.MaxClaimReceipts, "must be at most %d receipts, not %d", queue.MaxClaimReceipts, n)
	}
	if !in.ByReference {
		bytes = min(bytes, s.Views.MaxInlineBytes)
	}
	return claimRequest{
		topic: in.Topic, subscription: in.Subscription,
		// Bodies that are not part of the response are limited only if the caller asks for that.
		limits:     cursors.Budget{MessagesLeft: messages, BytesLeft: bytes, LimitsBytes: !in.ByReference || in.MaxBytes != 0},
		visibility: in.Visibility, stayVisible: in.StayVisible, fifo: in.FIFO, byReference: in.ByReference, selector: in.Selector,
		longPoll: in.Wait > 0, consumer: record.HashConsumer(in.Consumer), freeSlots: in.FreeSlots, handOver: in.HandOver,
		largeByReference: in.LargeByReference,
	}, nil
}

func validateVisibility(d time.Duration) error {
	if d < queue.MinVisibilityTimeout || d > queue.MaxVisibilityTimeout {
		return queue.Invalid("visibility_timeout", queue.MaxVisibilityTimeout.Seconds(), "must be %s to %s seconds",
			queue.Plain(queue.MinVisibilityTimeout.Seconds()), queue.Plain(queue.MaxVisibilityTimeout.Seconds()))
	}
	return nil
}

// visibilityTimeout returns the visibility timeout of the request's claims.
func (r *claimRequest) visibilityTimeout(sub *record.Subscription) time.Duration {
	if r.stayVisible {
		return 0
	}
	return cmp.Or(r.visibility, sub.VisibilityTimeout)
}

// isFIFO reports whether the request selects messages by group, as fifo.go in package claimplan describes.
func (r *claimRequest) isFIFO(sub *record.Subscription) bool { return r.fifo && sub.OrderedByKey() }

// claimPass is one pass of one request over the topic's segments. It collects the claims of the response. A long poll
// starts a new pass each time it polls.
type claimPass struct {
	req claimRequest
	// acks are the receipts to piggyback on this pass's updates; nil if there are none.
	acks *piggybackedAcks
	progress
	deadline cursors.Deadline

	// claims are the claims that have been written.
	claims []plannedClaim
	// lookahead is nil unless the request's lookahead could waste the tokens of keys.
	lookahead *admission.Lookahead
	// takenOver holds the expired claims that the response has a piece of. The rest of such a claim, which may be in
	// another leaf, must go to another response.
	takenOver map[queue.ClaimID]bool
	// isolationBySegment keeps the state of each segment, because a pass can claim from the same segment twice.
	isolationBySegment map[queue.SegmentID]cursors.IsolationState
	// turns are those that the pass has used; see Choose.
	turns map[turnKey]int
	// signaled is set if a signal of the topic started the pass, and waited once the pass has waited in the queue of a
	// paced cursor.
	signaled, waited bool
	// ends are the segments in which the pass found no new messages. They are recorded only for a handoff.
	ends []segmentEnd
	// restOfShare is the unused bytes of the first record's share, if its next message did not fit. holdRestOfShares clears it.
	restOfShare int64
	// claimsOnlyAppended is set if the pass's claims share a transaction with the append of all their messages.
	claimsOnlyAppended bool

	// promotionPending is set if delayed messages are due, but not in the segments yet.
	promotionPending bool
	// resultsBlocked is set if the pass delivers nothing for the sake of the result topic.
	resultsBlocked bool
	// metLastAttempt is set once a scan has found a last attempt for a request that protects those.
	metLastAttempt bool
	// distributes is set in the copy of a pass that selects the messages of a distribution.
	distributes bool
	contention
	// superseded is set if the pass has moved the subscription, or a repair has revealed that it was moved.
	superseded bool
	// kept has the result of readKept, once hasReadKept is set. forgotKept keeps forgetKept from a second attempt.
	kept                    []keptMessage
	hasReadKept, forgotKept bool
}

func (s *Service) newClaimPass(req *claimRequest, m *catalog.Map, sub *record.Subscription, acks *piggybackedAcks) *claimPass {
	c := &claimPass{
		req: *req, acks: acks,
		progress: progress{s: s, m: m, sub: sub, now: s.Clock.Millis(), Budget: req.limits},
		deadline: cursors.DeadlineAfter(s.Clock, maxPassTime),
	}
	if req.freeSlots != nil && sub.RateLimitPerKey.IsSet() {
		c.lookahead = &admission.Lookahead{FreeSlots: *req.freeSlots}
	}
	return c
}

// finished reports whether further segments can add nothing to the response.
func (c *claimPass) finished() bool {
	return c.Satisfied() || c.atRateLimit || c.yields >= maxYields || c.outOfTime()
}

func (c *claimPass) paused() bool { return c.sub.Paused || c.m.Topic.Paused || c.resultsBlocked }

// accept adds the claims of a plan that was written to the response.
func (c *claimPass) accept(p *plan) {
	c.charge(p)
	if c.lookahead != nil {
		c.chargeLookahead(p)
	}
	c.claims = append(c.claims, p.claims...)
	if len(p.claims) > 0 {
		c.advanceTurns()
		if p.outOfBytes && p.cur.Leaf == "" {
			c.restOfShare = max(0, c.BytesLeft)
		}
	}
	for _, expired := range p.update.Drop {
		if c.takenOver == nil {
			c.takenOver = make(map[queue.ClaimID]bool)
		}
		c.takenOver[expired.ID] = true
	}
	if c.IsolationState != (cursors.IsolationState{}) {
		if c.isolationBySegment == nil {
			c.isolationBySegment = make(map[queue.SegmentID]cursors.IsolationState)
		}
		c.isolationBySegment[p.seg.ID] = c.IsolationState
	}
}

// promoteDelayed makes delayed messages that are due claimable, as many as the request can take. An unavailable store
// is reported to the caller. Other errors are only logged, because one entry that cannot be promoted must not fail
// every claim on the topic.
func (c *claimPass) promoteDelayed(ctx context.Context) {
	_, next, err := c.s.Delay.Promote(ctx, c.m, c.now, c.MessagesLeft)
	c.noteDue(next)
	c.promotionPending = next != 0 && next <= c.now
	c.incomplete = c.incomplete || err != nil
	switch {
	case err == nil:
	case queue.Is(err, queue.KindUnavailable), queue.Is(err, queue.KindThrottled), queue.Is(err, queue.KindCanceled):
		c.fail(err)
	default:
		c.s.Logger.LogAttrs(ctx, slog.LevelWarn, "delayed messages were not promoted",
			slog.String("topic", c.m.Name), slog.Any("error", err))
	}
}

// awaitsPromotion reports whether a pass that found nothing can expect due or distributed messages to become claimable in a moment.
func (c *claimPass) awaitsPromotion() bool {
	return (c.promotionPending || c.distributionPending) && !c.atRateLimit && !c.atInFlightLimit
}

// emptyError returns the error of a pass that delivers nothing, which is nil if there simply were no messages.
func (c *claimPass) emptyError(ctx context.Context) error {
	switch {
	case ctx.Err() != nil:
		return meta.Canceled(ctx, "claim")
	case c.err != nil:
		return c.err
	case len(c.claims) == 0 && c.atInFlightLimit && !c.unfinished: // an unfinished pass may have an outdated count
		return tooManyInFlight(c.sub)
	}
	return nil
}

func tooManyInFlight(sub *record.Subscription) error {
	return &queue.Error{
		Op: "claim", Subject: sub.Name, Kind: queue.KindThrottled, Code: queue.CodeTooManyInFlight,
		Limit: sub.MaxInFlight, RetryAfter: time.Second,
		Message: fmt.Sprintf(
			"%d messages of a segment are in flight, the subscription's limit (max_in_flight); ack or release some first", sub.MaxInFlight),
	}
}

func isTooManyInFlight(err error) bool { return queue.CodeOf(err) == queue.CodeTooManyInFlight }

// SlotsLeft returns the free slots that the response has not filled, and whether it has a last attempt.
func (c *claimPass) SlotsLeft() (slots int, hasLastAttempt bool) {
	slots = *c.req.freeSlots
	for i := range c.claims {
		claim := &c.claims[i].Claim
		hasLastAttempt = hasLastAttempt || c.sub.Exhausted(claim.Attempt)
		for _, p := range claim.Parts {
			slots -= p.Len()
		}
	}
	return slots, hasLastAttempt
}

// needsSlots reports whether the response has to end for lack of free slots; see last_attempts.go in package claimplan.
func (c *claimPass) needsSlots() bool {
	if c.req.freeSlots == nil || !c.sub.DeadLetters() {
		return false
	}
	slots, hasLastAttempt := c.SlotsLeft()
	return slots <= 0 && (hasLastAttempt || c.metLastAttempt)
}

// Satisfied reports whether the response can take no more.
func (c *claimPass) Satisfied() bool { return c.progress.Satisfied() || c.needsSlots() }
