package backfill

import (
	"context"
	"errors"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// Cancel ends the backfill early. The unfinished jobs count as removed, and the server announces the end as usual.
func (b *Backfill) Cancel(ctx context.Context) error {
	current, err := b.reopen(ctx)
	if err != nil {
		return err
	}
	// Without its subscription, a backfill whose setup was interrupted would never announce its end.
	if err := current.Configure(ctx, Options{}); err != nil {
		return err
	}
	if err := current.mark(ctx, attrCanceled); err != nil {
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

// OwnTopics returns the topics that the backfill has created and that still have their names. The jobs' topic is the last.
func (b *Backfill) OwnTopics(ctx context.Context) ([]*client.Topic, error) {
	current, err := b.reopen(ctx)
	if err != nil {
		return nil, err
	}
	var own []*client.Topic
	for _, out := range outputs() {
		t, err := b.client.GetTopic(ctx, b.Name+out.suffix)
		if err != nil && !errors.Is(err, client.ErrTopicNotFound) {
			return nil, err
		}
		if err == nil && b.owns(t) {
			own = append(own, t)
		}
	}
	return append(own, current.topic), nil
}

// Remove deletes the topics of OwnTopics. The jobs' topic proves which the others are, so it is deleted last.
func (b *Backfill) Remove(ctx context.Context) error {
	current, err := b.reopen(ctx)
	if err != nil {
		return err
	}
	if err := current.mark(ctx, attrRemoving); err != nil {
		return err
	}
	own, err := b.OwnTopics(ctx)
	if err != nil {
		return err
	}
	for _, t := range own {
		if err := b.client.DeleteTopic(ctx, t.Name); err != nil && !errors.Is(err, client.ErrTopicNotFound) {
			return err
		}
	}
	return nil
}
