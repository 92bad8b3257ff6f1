package snsmsg

import (
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"

	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

// HeaderConfirm marks a message that is not a notification. It makes the dispatcher of the named subscription send a
// SubscriptionConfirmation, which thus has the durability and the retries of any message.
const HeaderConfirm = "sqs:confirm"

// RequestConfirmation has a SubscriptionConfirmation sent to the endpoint of a subscription, if that is still pending.
// topic is the stored name. The message does not contain the token, because all readers of the topic can see it.
func RequestConfirmation(ctx context.Context, producer *produce.Service, topic, subscription string) error {
	request := produce.Message{Headers: map[string]string{HeaderConfirm: subscription}}
	result, err := producer.Produce(ctx, produce.Request{Topic: topic, Messages: []produce.Message{request}})
	if err != nil {
		return err
	}
	return result.Runs[0].Err
}

// ConfirmationToken returns the token that confirms a trigger's endpoint. It fits no other trigger, not even a later
// one with the same endpoint. It is derived instead of stored, so that no API can show it.
func (s *Signer) ConfirmationToken(t *record.Trigger) string {
	mac := hmac.New(sha256.New, s.tokenKey[:])
	mac.Write([]byte(t.ID + " " + t.SNS.Endpoint))
	return hex.EncodeToString(mac.Sum(nil))
}
