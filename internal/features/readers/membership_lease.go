package readers

import (
	"context"
	"time"

	"github.com/spillway-mq/spillway/internal/store/lease"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Members tend to join and leave together, and each does so in a transaction on the group's record. DynamoDB charges the
// canceled ones to the partition key of the topic's groups, which then throttles the heartbeats of working members. With
// Deps.LeaseMembership, joins and leaves therefore take turns under an advisory lease.

const (
	membershipLeaseTTL = time.Second
	// maxMembershipWait leaves a client most of its timeout for a request.
	maxMembershipWait = 2 * time.Second
)

// awaitMembershipLease returns the lease, or nil if the service needs none. It fails with KindThrottled after the wait.
func (s *Service) awaitMembershipLease(ctx context.Context, topic queue.TopicID, wait time.Duration) (*lease.HeldAdvisory, error) {
	if !s.LeaseMembership {
		return nil, nil
	}
	l := lease.Advisory{Meta: s.Meta, IDs: s.IDs, Clock: s.Clock, Topic: topic, Name: "readers", TTL: membershipLeaseTTL}
	return l.Await(ctx, "the members of the topic's reader groups", wait)
}
