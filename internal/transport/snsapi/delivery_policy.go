package snsapi

import (
	"encoding/json"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/features/snspolicy"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

const attrEffectivePolicy = "EffectiveDeliveryPolicy"

func checkTopicDeliveryPolicy(text string) (string, error) {
	if _, err := snspolicy.ParseTopic(text); err != nil {
		return "", invalid("DeliveryPolicy: %s", err.Error())
	}
	return compactObject(attrDeliveryPolicy, text, maxValueBytes)
}

// effectivePolicy returns the EffectiveDeliveryPolicy of a subscription, or of the topic if s is nil. The stored policies
// were validated when they were set.
func effectivePolicy(m *catalog.Map, s *record.SNSSubscription) string {
	topic, _ := snspolicy.ParseTopic(attributeOf(m, attrDeliveryPolicy))
	var effective any = topic.WithDefaults()
	if s != nil {
		own, _ := snspolicy.Parse(s.DeliveryPolicy, s.RawMessageDelivery)
		effective = own.Effective(topic)
	}
	text, _ := json.Marshal(effective) // strings and numbers always encode
	return string(text)
}
