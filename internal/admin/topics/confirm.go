package topics

import (
	"context"
	"errors"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

var errAlreadyConfirmed = errors.New("the trigger is already confirmed")

// ConfirmTrigger records that the endpoint of an SNS subscription has confirmed it. The same write moves the
// subscription to the end of the topic, so that it delivers exactly the later messages. Confirming again changes nothing.
//
// It returns KindNotFound if the subscription no longer has that trigger.
func (s *Service) ConfirmTrigger(ctx context.Context, topic, name string, confirmed *record.Trigger) error {
	barrier := s.meta.Barrier()
	err := s.skipToEnd(ctx, topic, name, newRound, func(sub *record.Subscription) error {
		switch t := sub.Trigger; {
		case t == nil || t.ID != confirmed.ID || t.SNS.Endpoint != confirmed.SNS.Endpoint:
			return catalog.NoSubscriptionError("confirm subscription", name)
		case t.Confirmed:
			return errAlreadyConfirmed
		}
		sub.Trigger = new(*sub.Trigger)
		sub.Trigger.Confirmed = true
		return nil
	})
	if errors.Is(err, errAlreadyConfirmed) {
		return barrier.Wait(ctx)
	}
	if err == nil {
		s.awaitInvalidation(ctx)
	}
	return err
}
