package record

import (
	"crypto/sha256"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Consumers lists the recent consumers of a subscription. Delivery does not depend on it.
type Consumers struct {
	Subscription queue.SubscriptionID `json:"subscription"`
	// Recent has at most queue.MaxListedConsumers entries, most recently seen first.
	Recent  []Consumer   `json:"recent"`
	Expires queue.Millis `json:"expires"`
}

// Consumer is the latest activity of one consumer.
type Consumer struct {
	Name string `json:"name"`
	// Seen is the time of its last request, and EmptyPoll that of its last claim that found no message.
	Seen      queue.Millis `json:"seen"`
	EmptyPoll queue.Millis `json:"empty_poll,omitempty"`
}

// ConsumersKey returns the key of a subscription's Consumers.
func ConsumersKey(sub queue.SubscriptionID) meta.Key {
	return meta.Key{PK: "consumers/" + string(sub), SK: "recent"}
}

// Key implements meta.Record.
func (c *Consumers) Key() meta.Key { return ConsumersKey(c.Subscription) }

// Kind implements meta.Record.
func (c *Consumers) Kind() meta.Kind { return meta.KindConsumers }

// ExpiresAt implements meta.Expiring.
func (c *Consumers) ExpiresAt() queue.Millis { return c.Expires }

// ConsumerHash is a short hash of a consumer's name. The IDs of the consumer's claims begin with it, so that recording who
// holds a claim takes no space and no write. The zero value means no particular consumer.
type ConsumerHash [3]byte

// HashConsumer returns the hash of a name, or zero for the empty name.
func HashConsumer(name string) ConsumerHash {
	if name == "" {
		return ConsumerHash{}
	}
	sum := sha256.Sum256(append(make([]byte, 0, queue.MaxConsumerNameBytes), name...)) // the buffer stays on the stack
	return ConsumerHash(sum[:])
}

// Mark returns id with the hash as its prefix. The zero hash leaves id unchanged.
func (h ConsumerHash) Mark(id queue.ClaimID) queue.ClaimID {
	if h != (ConsumerHash{}) {
		copy(id[:], h[:])
	}
	return id
}

// ConsumerOf returns the hash in a claim's ID. It is random if the ID was not marked.
func ConsumerOf(id queue.ClaimID) ConsumerHash { return ConsumerHash(id[:]) }

// ConsumerName returns the name under which the trigger holds claims. It omits the target, whose URL may be secret.
func (c *TriggerConfig) ConsumerName() string {
	switch {
	case c.Function != "":
		return "trigger:function"
	case c.Command != "":
		return "trigger:command"
	case c.Topic != "":
		return "trigger:forward"
	case c.SNS.Protocol != "":
		return "trigger:sns"
	}
	return "trigger:webhook"
}
