package queue

// The headers that are added to a message when it is dead-lettered.
const (
	// HeaderDeadReason is the reason that the consumer gave when it last released the message, or else one that Spillway gives.
	HeaderDeadReason = "spillway-dead-letter-reason"
	// HeaderDeadSourceTopic and HeaderDeadSourceID are the topic that the message was in, and its ID there.
	HeaderDeadSourceTopic = "spillway-dead-letter-source-topic"
	HeaderDeadSourceID    = "spillway-dead-letter-source-id"
	// HeaderDeadSubscription is the subscription that failed to process the message, and HeaderDeadAttempts the number of
	// deliveries there.
	HeaderDeadSubscription = "spillway-dead-letter-subscription"
	HeaderDeadAttempts     = "spillway-dead-letter-attempts"
	// HeaderDeadMoved is when the message was moved, in TimeLayout.
	HeaderDeadMoved = "spillway-dead-letter-moved-at"
)

// The headers that replace the dead-letter headers when a message is redriven.
const (
	// HeaderRedriveSourceID is the id that the message had in the dead-letter topic.
	HeaderRedriveSourceID = "spillway-redrive-source-id"
	// HeaderRedriveMoved is the time of the redrive, in TimeLayout.
	HeaderRedriveMoved = "spillway-redrive-moved-at"
	// HeaderRedriveSubscription names the only subscription that receives the message. It is absent if all do.
	HeaderRedriveSubscription = "spillway-redrive-subscription"
	// HeaderRedriveFirstID is the ID of a job's first message, if that differs from HeaderJobID.
	HeaderRedriveFirstID = "spillway-redrive-first-id"
)

// The headers that name the job of a result.
const (
	// HeaderResultSourceTopic and HeaderResultSourceID are the job's topic, and its ID there.
	HeaderResultSourceTopic = "spillway-result-source-topic"
	HeaderResultSourceID    = "spillway-result-source-id"
	// HeaderResultSubscription is the subscription in which the job has succeeded.
	HeaderResultSubscription = "spillway-result-subscription"
)

// The headers of a job in a job queue.
const (
	// HeaderProgress, in a delivery, has the last progress that an earlier attempt has reported, as JSON. It is not stored.
	HeaderProgress = "spillway-progress"
	// HeaderJobID is the ID that a job's send returned. The result and the dead letter of a job have it, and so does a job whose message
	// has another ID, because it was delayed or retried.
	HeaderJobID = "spillway-job-id"
	// HeaderFirstJobID, in a ref or a frame, is the HeaderJobID of the first message. That of each other one is NthID. No message has it.
	HeaderFirstJobID = "spillway-first-job-id"
)

// MaxProgressBytes limits the progress of a job, as JSON without white space.
const MaxProgressBytes = 1024

// HeaderContentType is the media type of the body. A raw send and an upload set it from their Content-Type.
const HeaderContentType = "content-type"

// HeaderName has the name under which a message has replaced others. If it equals the message's dedup ID, that ID is only a
// name, and no topic drops the message as a duplicate. Responses then have the field "named" instead of this header.
const HeaderName = "spillway-name"

// HeaderOutboxID is the number that spillway.enqueue or spillway.replace has returned for a message from an outbox.
const HeaderOutboxID = "spillway-outbox-id"

// MaxRedriveRate limits the rate of a redrive, in messages per second.
const MaxRedriveRate = 1_000_000

const (
	// HeaderHops is the message header that counts the consecutive triggers that led to a message.
	HeaderHops = "spillway-hops"
	// ReasonMaxHops is the dead-letter reason of a message that has passed through too many triggers.
	ReasonMaxHops = "max_hops"
)
