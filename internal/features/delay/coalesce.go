package delay

import (
	"context"
	"fmt"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/lib/keylock"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// promotionResult is what a promotion reports to the callers that share it.
type promotionResult struct {
	promoted int
	// now is the time that the promotion used. next has the same meaning as in Promote.
	now, next queue.Millis
}

// promoteCoalesced promotes due messages of a topic, together with the other callers in this process. One promotion
// runs at a time for each topic. Callers that arrive meanwhile share the next one, whose quota is the sum of theirs.
// They never join one that has begun, because its query may precede the entries that they know of.
//
// It differs from keylock.Group in that the work runs on a goroutine of its own, so every caller can leave when its
// context ends.
func (s *Service) promoteCoalesced(ctx context.Context, m *catalog.Map, now queue.Millis, want quota) (int, queue.Millis, error) {
	key := string(m.ID())
	total := 0
	for ctx.Err() == nil {
		s.addWanted(key, want)
		done := s.flights.DoChan(key, func() (any, error) {
			// Others wait for this promotion, so it continues if its first caller goes away.
			ctx := context.WithoutCancel(ctx)
			unlock, err := s.topicLocks.Lock(ctx, key)
			if err != nil {
				return promotionResult{}, err
			}
			defer unlock()
			s.flights.Forget(key)
			ctx, cancel := context.WithTimeout(ctx, promoteTimeout)
			defer cancel()
			p := promotion{service: s, topic: m, usesLease: s.LeaseBacklog, quota: s.takeWanted(key), promotionResult: promotionResult{now: now}}
			err = p.run(ctx)
			if queue.Is(err, queue.KindCanceled) && ctx.Err() != nil {
				// The promotion has timed out. Canceled would wrongly imply that the callers' contexts have ended.
				err = &queue.Error{
					Op: "promote", Subject: m.Name, Kind: queue.KindUnavailable, Err: err,
					Message: fmt.Sprintf("the stores did not respond within %v", promoteTimeout),
				}
			}
			return p.promotionResult, err
		})
		select {
		case res := <-done:
			keylock.Yield(ctx)
			got, _ := res.Val.(promotionResult)
			total += got.promoted
			if res.Err == nil && !isDue(got.next, got.now) && isDue(got.next, now) {
				// The caller that started the promotion had an earlier now.
				continue
			}
			return total, got.next, res.Err
		case <-ctx.Done():
		}
	}
	return total, 0, &queue.Error{Op: "promote", Subject: m.Name, Kind: queue.KindCanceled, Err: context.Cause(ctx)}
}

// addWanted adds to the quota of a topic's next promotion.
func (s *Service) addWanted(topic string, more quota) {
	s.mu.Lock()
	defer s.mu.Unlock()
	sum := s.wanted[topic]
	s.wanted[topic] = quota{sum.messages + more.messages, sum.skipProbe || more.skipProbe}
}

// takeWanted returns the quota of a topic's next promotion, and resets it.
func (s *Service) takeWanted(topic string) quota {
	s.mu.Lock()
	defer s.mu.Unlock()
	defer delete(s.wanted, topic)
	return s.wanted[topic]
}
