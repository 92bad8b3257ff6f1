package trigger

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/lib/backoff"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// In Run, a call outlasts an outage of the store, and the replacement of its Service after a failover. Its claim may expire
// meanwhile, but the receipts stay valid until the messages are claimed again. So they must be used first:
//   - The settler repeats extensions and settlements until the store works, through the newest Service (withConsumer).
//   - No dispatcher of this process claims until that has succeeded (participant.claimsAtRisk).
//   - Other processes leave this one time to renew its lease (takeoverGrace).

// outageRetryInterval is the pause in Run between attempts to reach a store that is unavailable.
const outageRetryInterval = 500 * time.Millisecond

// isOutage reports whether err says that the store did not respond.
func isOutage(err error) bool {
	return queue.Is(err, queue.KindUnavailable) || queue.Is(err, queue.KindOutcomeUnknown) || queue.Is(err, queue.KindCanceled)
}

// ReplaceWith makes next continue the work of s after a failover. Run starts no further call, passes all events to next, and
// returns when the calls in flight have finished and are settled. next must not be running yet.
//
// Only events and receipts reach next, which validates both against its own store.
func (s *Service) ReplaceWith(next *Service) {
	next.participants = s.participants
	s.successor.Store(next)
	s.Waker.redirect(next.Waker)
	s.retire()
}

func (s *Service) replaced() bool { return s.successor.Load() != nil }

// newest returns s, or the last of its successors.
func (s *Service) newest() *Service {
	for s.replaced() {
		s = s.successor.Load()
	}
	return s
}

// untilReplaced returns a context that also ends when s is replaced, because a former primary may never respond.
func (s *Service) untilReplaced(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	stop := context.AfterFunc(s.inService, cancel)
	return ctx, func() {
		stop()
		cancel()
	}
}

// receiptRequest acknowledges, releases or extends messages. Its results are those of consume.Service.Ack.
type receiptRequest func(context.Context, *consume.TriggerService) ([]error, error)

// withConsumer sends a request through a dispatcher's own consumer or, if s has been replaced, through the newest Service.
func (s *Service) withConsumer(ctx context.Context, e Event, own *consume.TriggerService, request receiptRequest) ([]error, error) {
	newest := s.newest()
	ctx, cancel := newest.untilReplaced(ctx)
	defer cancel()
	if newest == s {
		return request(ctx, own)
	}
	topic, unpin := newest.pinTopic(e)
	defer unpin()
	if _, err := topic.Reload(ctx, e.Topic); err != nil {
		return nil, err
	}
	return request(ctx, consume.NewTriggerService(newest.Consume, topic, true))
}

// participants lists the running dispatchers of a process, those of replaced Services included. Safe for concurrent use.
type participants struct {
	mu      sync.Mutex // guards the fields below
	byLease map[string][]*participant
	// owner identifies the process in leases.
	owner meta.Version
}

// participant is a dispatcher's entry in participants.
type participant struct {
	service *Service
	leaseID string
	owner   meta.Version
	inRun   bool
	// heldUntil is when the first claim expires that the dispatcher has yet to settle, or 0 if there is none.
	heldUntil atomic.Int64
}

// join registers a dispatcher until it calls leave. In Run, the dispatchers of a trigger have the same owner one after another,
// so none waits for a lease that its predecessor could not release. Two that overlap, as after a rename, have different owners.
func (s *Service) join(leaseID string, life lifetime) *participant {
	p, all := &participant{service: s, leaseID: leaseID, owner: meta.NewVersion(s.IDs), inRun: life.run != nil}, s.participants
	all.mu.Lock()
	defer all.mu.Unlock()
	hasOwner := func(other *participant) bool { return other.service == s && other.owner == all.owner }
	if p.inRun && !slices.ContainsFunc(all.byLease[leaseID], hasOwner) {
		all.owner = cmp.Or(all.owner, p.owner)
		p.owner = all.owner
	}
	all.byLease[leaseID] = append(all.byLease[leaseID], p)
	return p
}

func (p *participant) leave() {
	all := p.service.participants
	all.mu.Lock()
	defer all.mu.Unlock()
	all.byLease[p.leaseID] = slices.DeleteFunc(all.byLease[p.leaseID], func(other *participant) bool { return other == p })
	if len(all.byLease[p.leaseID]) == 0 {
		delete(all.byLease, p.leaseID)
	}
}

// claimsAtRisk reports whether this process has yet to extend or settle a claim of the trigger that has expired, or is about to.
// A new claim would deliver those messages again, or move them to the dead-letter topic.
func (p *participant) claimsAtRisk(now queue.Millis) bool {
	all := p.service.participants
	all.mu.Lock()
	defer all.mu.Unlock()
	return slices.ContainsFunc(all.byLease[p.leaseID], func(other *participant) bool {
		until := queue.Millis(other.heldUntil.Load())
		return until != 0 && expiresSoon(until, now)
	})
}

// claimContext returns a context that ends when claims are at risk. A claim that hangs during an outage would otherwise continue
// afterwards, and find that they have expired.
func (p *participant) claimContext(ctx context.Context) (context.Context, context.CancelFunc) {
	if !p.inRun {
		return ctx, func() {}
	}
	ctx, cancel := context.WithCancel(ctx)
	watcher := time.AfterFunc(recheckInterval, func() {
		defer cancel()
		for !p.claimsAtRisk(p.service.Clock.Millis()) {
			if backoff.Sleep(ctx, recheckInterval) != nil {
				return
			}
		}
	})
	return ctx, func() {
		watcher.Stop()
		cancel()
	}
}
