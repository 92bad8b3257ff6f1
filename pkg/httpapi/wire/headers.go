package wire

import "time"

// MaxPollPause is the largest value of HeaderPollPause.
const MaxPollPause = time.Minute

// MaxPollPauseAfter is the largest value of HeaderPollPauseAfter.
const MaxPollPauseAfter = time.Hour

// MaxPollIDBytes is the largest length of HeaderPollID.
const MaxPollIDBytes = 64

// MaxLinger is the largest value of HeaderLinger.
const MaxLinger = time.Second

// Media types and headers of the API.
const (
	// MediaTypeJSON is the default media type of requests and responses.
	MediaTypeJSON = "application/json"
	// MediaTypeBatch, as the Content-Type of a produce request, marks the body as one encoded batch (see
	// docs/internals/formats.md). In the Accept header of a claim, it requests a stream of frames.
	MediaTypeBatch = "application/vnd.spillway.batch"
	// MediaTypeSettings, in the Accept header of a request to get a subscription, omits the status, which is expensive to
	// count.
	MediaTypeSettings = "application/vnd.spillway.settings+json"

	// HeaderRequestID is in every response; a request may set its own, 1 to 128 printable ASCII
	// characters.
	HeaderRequestID = "X-Request-Id"
	// HeaderDeployment, in every response of a server, identifies its storage: processes that share their storage have
	// the same value. A request that has the header fails with queue.CodeWrongDeployment at a server with another value.
	HeaderDeployment = "Spillway-Deployment"
	// HeaderServer is the opaque ID of the responding server. It is absent while topic ownership is off.
	HeaderServer = "Spillway-Server"
	// HeaderOwner, in a response about a topic, is the ID of the server that owns all of its open segments, if any does.
	HeaderOwner = "Spillway-Owner"
	// HeaderWarning, in a successful response, holds a warning for the user, for example that the server's
	// configuration file will undo the change.
	HeaderWarning = "Spillway-Warning"
	// HeaderIdempotencyKey makes a send, a replacement or a cancellation safe to retry within queue.IdempotencyWindow.
	HeaderIdempotencyKey = "Idempotency-Key"
	// HeaderReplayed is "true" if the response repeats that of an earlier request with the same Idempotency-Key.
	HeaderReplayed = "Idempotent-Replayed"
	// HeaderLinger, in a produce response, asks producers to let a batch wait this many seconds for more messages,
	// because the deployment pays for each request. It is absent otherwise.
	HeaderLinger = "Spillway-Linger"
	// HeaderPollPause, in a claim response, says that the deployment pays for the time that a long poll waits. Consumers
	// should use short polls while the subscription is quiet, up to this many seconds apart. It is absent otherwise.
	HeaderPollPause = "Spillway-Poll-Pause"
	// HeaderPollPauseAfter accompanies HeaderPollPause. Consumers should ignore that pause for this many seconds after their
	// start and after each message. It is absent if the pause applies at once.
	HeaderPollPauseAfter = "Spillway-Poll-Pause-After"
	// HeaderDeliveryInterval, in a claim response, has the average seconds between two deliveries under a rate limit that takes
	// more than a second to refill. A released message has used up its delivery, so consumers should claim ahead of their
	// handlers only what that rate soon replaces.
	HeaderDeliveryInterval = "Spillway-Delivery-Interval"
	// HeaderFreeSlots, in a claim request, is how many messages the consumer can start at once. Under a rate limit per key, the
	// server then adds further messages only while giving them back would cost their keys little. It announces that limit in
	// HeaderKeyInterval instead of HeaderDeliveryInterval, so that the consumer can keep claiming ahead of its handlers.
	// A response with a last attempt has only messages that can start at once.
	HeaderFreeSlots = "Spillway-Free-Slots"
	// HeaderNeedsSlots is "true" if a last attempt has limited a response to HeaderFreeSlots, so that further messages may be waiting.
	HeaderNeedsSlots = "Spillway-Needs-Slots"
	// HeaderFeatures, in a claim response, lists the subscription's Feature constants, separated by commas. It is absent if there are none.
	HeaderFeatures = "Spillway-Features"
	// HeaderKeyInterval, in the response to a claim with HeaderFreeSlots, is like HeaderDeliveryInterval for the rate limit per key.
	HeaderKeyInterval = "Spillway-Key-Interval"
	// HeaderPollID, in a claim request, names the long poll, so that a consumer that stops can end its wait. The value is
	// random, and has 1 to MaxPollIDBytes letters, digits, hyphens and underscores.
	HeaderPollID = "Spillway-Poll-Id"
	// HeaderConsumer, in a claim, ack, release or extension, names the consumer for the subscription's status. See
	// queue.ValidateConsumerName.
	HeaderConsumer = "Spillway-Consumer"
	// HeaderETag identifies the version of a topic's or subscription's configuration. A PATCH that sends it as
	// HeaderIfMatch succeeds only if the configuration is unchanged.
	HeaderETag    = "ETag"
	HeaderIfMatch = "If-Match"
	// HeaderProducerID and HeaderProducerSequence replace the "producer" object when the body is an encoded batch.
	HeaderProducerID       = "Spillway-Producer-Id"
	HeaderProducerSequence = "Spillway-Producer-Sequence"
	// HeaderNextOffset, HeaderEndOfSegment ("true" or "false") and HeaderSuccessors (comma-separated ids) are the
	// fields of a RecordList besides its records, if the response is a stream of frames.
	HeaderNextOffset   = "Spillway-Next-Offset"
	HeaderEndOfSegment = "Spillway-End-Of-Segment"
	HeaderSuccessors   = "Spillway-Successors"
	// HeaderDropped carries RecordList.Dropped in a stream of frames. It is absent if the count is 0.
	HeaderDropped = "Spillway-Dropped"
	// HeaderHistory and HeaderPrimaryChanged carry those fields of RecordList in a stream of frames, if they are set.
	HeaderHistory        = "Spillway-History"
	HeaderPrimaryChanged = "Spillway-Primary-Changed"
	// HeaderAcked carries MessageList.Acked in a stream of frames: "ok" or an error code for each receipt, separated by
	// commas.
	HeaderAcked = "Spillway-Acked"
	// HeaderEndOfTopic is "true" in a stream of frames if MessageList.End would be set.
	HeaderEndOfTopic = "Spillway-End-Of-Topic"
	// HeaderPaused is "true" in a stream of frames if MessageList.Paused would be set, and in a response of
	// MediaTypeSettings if the subscription or its topic is paused.
	HeaderPaused = "Spillway-Paused"
	// HeaderMore is "true" in a stream of frames if MessageList.More would be set.
	HeaderMore = "Spillway-More"
	// HeaderFence (percent-encoded) and the query parameter QueryExpectedOffset (see Offsets.String) replace "fence"
	// and "expected_offset" when the body is an encoded batch.
	HeaderFence         = "Spillway-Fence"
	QueryExpectedOffset = "expected_offset"
	// QueryCopies marks the messages of a send as copies of existing ones, which keep their dedup IDs in a topic without a
	// dedup window.
	QueryCopies = "copies"
)

// RequestHeaders lists the headers that a client may send. A gateway in front of the API must allow them for browsers
// (CORS).
func RequestHeaders() []string {
	return []string{
		"Authorization", "Content-Type", "Content-Encoding", "Accept", HeaderRequestID, HeaderIdempotencyKey, HeaderIfMatch,
		HeaderProducerID, HeaderProducerSequence, HeaderFence, HeaderDeployment, HeaderPollID, HeaderConsumer, HeaderFreeSlots,
	}
}

// ResponseHeaders lists the headers of responses that a client needs to read. A gateway must expose them to browsers
// (CORS).
func ResponseHeaders() []string {
	return []string{
		"Retry-After", HeaderRequestID, HeaderReplayed, HeaderETag, HeaderNextOffset, HeaderEndOfSegment, HeaderSuccessors,
		HeaderAcked, HeaderEndOfTopic, HeaderPaused, HeaderMore, HeaderDropped, HeaderWarning, HeaderLinger, HeaderDeployment,
		HeaderHistory, HeaderPrimaryChanged, HeaderFeatures,
		HeaderPollPause, HeaderPollPauseAfter, HeaderDeliveryInterval, HeaderKeyInterval, HeaderNeedsSlots, HeaderServer, HeaderOwner,
	}
}
