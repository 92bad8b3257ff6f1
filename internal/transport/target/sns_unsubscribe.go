package target

import (
	"context"
	"errors"
	"net/http"
	"time"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/features/snspolicy"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/lib/backoff"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/transport/snsmsg"
	"github.com/spillway-mq/spillway/internal/transport/sqsmsg"
)

const (
	// The caller of Unsubscribe waits for these attempts, so the DeliveryPolicy's delays do not apply.
	unsubscribeAttempts   = 3
	unsubscribeRetryDelay = 100 * time.Millisecond
	unsubscribeTimeout    = 5 * time.Second
	// restoreTokenLifetime is the lifetime of SNS's tokens.
	restoreTokenLifetime = 48 * time.Hour
)

// SendUnsubscribeConfirmation tells an HTTP subscriber that its subscription to m has been removed. A removed subscription
// has no dispatcher, so the calling process sends the request itself, with the guards of its own targets.
func SendUnsubscribeConfirmation(ctx context.Context, deps *trigger.Deps, m *catalog.Map, sub *record.Subscription) error {
	ctx, cancel := context.WithTimeout(ctx, unsubscribeTimeout)
	defer cancel()
	target, err := deps.Target(sub.Trigger.TriggerConfig)
	if err != nil {
		return err
	}
	s, ok := target.(*httpSubscriber)
	if !ok {
		return errors.New("the subscriber is not an HTTP endpoint")
	}
	signer, err := s.targets.keyring.Load(ctx, deps.Meta, deps.IDs)
	if err != nil {
		return err
	}
	now, arn := deps.Clock.Millis(), s.TopicARN+":"+sub.Name
	e := snsmsg.Envelope{
		Type: snsmsg.TypeUnsubscribeConfirmation, TopicARN: s.TopicARN, Timestamp: snsmsg.Timestamp(now),
		MessageID: string(sqsmsg.Identity{Source: "unsubscribe " + sub.Trigger.ID}.AppendMessageID(nil)),
		Message: "You have chosen to deactivate subscription " + arn +
			".\nTo cancel this operation and restore the subscription, visit the SubscribeURL included in this message.",
	}
	s.setToken(&e, signer.RestoreToken(m.ID(), sub.Trigger.SNS, now.Add(restoreTokenLifetime)))
	s.setCertificate(&e, m, signer)
	if err := signer.Sign(&e); err != nil {
		return err
	}
	defaults, _ := snspolicy.ParseTopic(topicAttribute(m, "DeliveryPolicy")) // an invalid policy leaves the default content type
	header := http.Header{"X-Amz-Sns-Message-Type": {e.Type}, "X-Amz-Sns-Subscription-Arn": {arn}}
	retry := backoff.Retry{Limit: unsubscribeAttempts, Delay: backoff.Fixed(unsubscribeRetryDelay)}
	for range retry.Attempts(ctx) {
		err = s.send(ctx, e.MessageID, s.policy.Effective(defaults), header.Clone(), e.JSON())
		if err == nil || isFinalStatus(err) || errors.Is(err, errNotAllowed) {
			break
		}
	}
	return err
}
