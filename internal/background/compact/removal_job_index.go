package compact

import (
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

// deleteJobIndexes deletes the records that lookups of results read, and cancel marks. subs are the topic's current subscriptions. Those that have no
// lookups any more leave their records to expire.
func (r *removalPass) deleteJobIndexes(ctx context.Context, subs []*record.Subscription) error {
	if r.hasSpentMarks && r.removal.Subscription == "" {
		if err := r.deletePartition(ctx, record.CancelMarksPK(record.SpentMarksOwner(r.removal.Topic))); err != nil {
			return err
		}
	}
	var owners []string
	for _, sub := range subs {
		if sub.ResultLookup > 0 || sub.JobQueue {
			owners = append(owners, record.ResultIndexOwner(sub))
		}
	}
	switch deleted := r.removal.ResultIndex; {
	case r.removal.Subscription == "" && len(owners) > 0:
		owners = append(owners, record.PromotionIndexOwner(r.removal.Topic))
		if err := r.deletePartition(ctx, record.UnlocatedJobsPK(r.removal.Topic)); err != nil {
			return err
		}
	case deleted != "" && !slices.Contains(owners, deleted): // with a stopped clock, a new subscription can be the same owner
		owners = []string{deleted}
	default:
		return nil
	}
	for _, owner := range owners {
		for _, pk := range append(record.JobIndexPKs(owner), record.CancelMarksPK(owner)) {
			if err := r.deletePartition(ctx, pk); err != nil {
				return err
			}
		}
	}
	return nil
}
