package record

import "github.com/spillway-mq/spillway/pkg/queue"

// SQSSubscription is the name of the subscription that makes a topic a queue of the SQS API.
const SQSSubscription = "sqs"

// IsFIFOQueue reports whether the SQS API serves the subscription as a FIFO queue.
func (s *Subscription) IsFIFOQueue() bool { return s.Name == SQSSubscription && s.OrderedByKey() }

// SQSQueue is what SQS clients have set on a queue and no other setting of its topic or subscription holds. Cached maps share
// it, so a change makes a copy.
type SQSQueue struct {
	// Attributes are by SQS's names.
	Attributes map[string]string `json:"attributes,omitempty"`
	Tags       map[string]string `json:"tags,omitempty"`
	// Modified is when attributes were last set.
	Modified queue.Millis `json:"modified,omitempty"`
}
