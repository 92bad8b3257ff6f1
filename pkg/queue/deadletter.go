package queue

// The headers that a dead letter carries besides its own; pkg/consume describes them.
const (
	HeaderDeadReason       = "spillway-dead-letter-reason"
	HeaderDeadSourceTopic  = "spillway-dead-letter-source-topic"
	HeaderDeadSourceID     = "spillway-dead-letter-source-id"
	HeaderDeadSubscription = "spillway-dead-letter-subscription"
	HeaderDeadAttempts     = "spillway-dead-letter-attempts"
	HeaderDeadMoved        = "spillway-dead-letter-moved-at"
)
