package queue

// The headers that a dead letter carries besides its own; internal/engine/consume describes them.
const (
	HeaderDeadReason       = "spillway-dead-letter-reason"
	HeaderDeadSourceTopic  = "spillway-dead-letter-source-topic"
	HeaderDeadSourceID     = "spillway-dead-letter-source-id"
	HeaderDeadSubscription = "spillway-dead-letter-subscription"
	HeaderDeadAttempts     = "spillway-dead-letter-attempts"
	HeaderDeadMoved        = "spillway-dead-letter-moved-at"
)

// The headers that a redriven message carries in their place.
const (
	// HeaderRedriveSourceID is the id that it had as a dead letter.
	HeaderRedriveSourceID = "spillway-redrive-source-id"
	// HeaderRedriveMoved is when it was moved, in TimeLayout.
	HeaderRedriveMoved = "spillway-redrive-moved-at"
	// HeaderRedriveSubscription is the only subscription that gets it; absent if all do.
	HeaderRedriveSubscription = "spillway-redrive-subscription"
)

// MaxRedriveRate bounds the rate of a redrive, in messages a second.
const MaxRedriveRate = 1_000_000
