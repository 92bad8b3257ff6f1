package backfill

import (
	"context"
	"errors"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/data/jobqueue"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// Cancel ends the backfill early. The unfinished jobs count as cancelled, and the server announces the end as usual.
func (b *Backfill) Cancel(ctx context.Context) error {
	current, err := b.reopen(ctx)
	if err != nil {
		return err
	}
	// Without its subscription, a backfill whose setup was interrupted would never announce its end.
	if err := current.Configure(ctx, Options{}); err != nil {
		return err
	}
	if err := current.announce(ctx, record.BackfillCancelled); err != nil {
		return err
	}
	// The seal stops every sender, so no job arrives after the purge, and the purge is safe to repeat.
	if err := current.seal(ctx); err != nil {
		return err
	}
	if _, err := b.client.PurgeSubscription(ctx, b.Name, Subscription); err != nil {
		return err
	}
	// The purge keeps live claims, and the end would wait for them. No job can start beside them any more.
	_, err = b.client.ChangePending(ctx, b.Name, Subscription, client.PendingRequest{Action: wire.ActionRelease, All: true})
	return err
}

// OwnTopics returns the topics that the backfill has created and that have its name with their suffix. The jobs' topic is the last.
func (b *Backfill) OwnTopics(ctx context.Context) ([]*client.Topic, error) {
	current, err := b.reopen(ctx)
	if err != nil {
		return nil, err
	}
	return jobqueue.OwnTopics(ctx, b.client, current.topic)
}

// Remove deletes the topics of OwnTopics.
func (b *Backfill) Remove(ctx context.Context) error {
	current, err := b.reopen(ctx)
	if err != nil {
		return err
	}
	if err := current.checkRetriesHaveEnded(ctx); err != nil {
		return err
	}
	if err := current.checkResultsAreOwn(ctx); err != nil {
		return err
	}
	if err := current.announce(ctx, record.BackfillRemoving); err != nil {
		return err
	}
	_, err = jobqueue.Delete(ctx, b.client, current.topic)
	return err
}

// checkRetriesHaveEnded keeps a removal from deleting the topics that a retry still writes to.
func (b *Backfill) checkRetriesHaveEnded(ctx context.Context) error {
	retries, err := b.retries(ctx)
	if err != nil {
		return err
	}
	for _, retry := range retries {
		s, err := retry.Status(ctx)
		if err != nil {
			return err
		}
		if !s.HasEnded() && (s.ResultTopic == b.Name+wire.ResultsSuffix || s.CompletionTopic == b.Name+wire.CompletionSuffix) {
			return conflictf("the retry %s has not ended, and uses the topics of backfill %s; wait for it, or cancel or remove it first", retry.Name, b.Name)
		}
	}
	return nil
}

// checkResultsAreOwn keeps a removal from deleting the results of another subscription.
func (b *Backfill) checkResultsAreOwn(ctx context.Context) error {
	name := b.Name + wire.ResultsSuffix
	t, err := b.client.GetTopic(ctx, name)
	if errors.Is(err, client.ErrTopicNotFound) || err == nil && !b.owns(t) {
		return nil
	}
	if err != nil {
		return err
	}
	list, err := b.client.Dependents(ctx, name)
	if err != nil {
		return err
	}
	for _, d := range list.Dependents {
		if d.Kind != wire.DependentResultSource {
			continue
		}
		stranger, err := b.isStranger(ctx, d.Topic)
		if err != nil {
			return err
		}
		if stranger {
			return conflictf("subscription %s of topic %s stores its results in %s too; delete that subscription first, or rename %[3]s to keep it",
				d.Name, d.Topic, name)
		}
	}
	return nil
}
