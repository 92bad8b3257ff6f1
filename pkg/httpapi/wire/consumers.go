package wire

// ConsumerStatus describes a consumer of a subscription.
type ConsumerStatus struct {
	// Name is the consumer's HeaderConsumer, or else its token's name and its address.
	Name string `json:"name"`
	// LastSeenAt is when it last polled, acknowledged, released or extended. Requests to other servers may take 15 seconds to
	// appear, or 5 minutes on AWS. It is absent for a trigger.
	LastSeenAt Time `json:"last_seen_at,omitzero"`
	// InFlight counts the messages that it holds. Expired counts those whose claim it let expire, until they are claimed again.
	InFlight uint64 `json:"in_flight"`
	Expired  uint64 `json:"expired"`
	// Silent is set if it holds messages, but has sent no request for minutes.
	Silent bool `json:"silent,omitempty"`
}
