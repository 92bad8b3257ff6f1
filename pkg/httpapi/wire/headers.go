package wire

// RequestHeaders lists the headers that a client may send. A gateway in front of the API must allow them for browsers (CORS).
func RequestHeaders() []string {
	return []string{
		"Authorization", "Content-Type", "Content-Encoding", "Accept", HeaderRequestID, HeaderIdempotencyKey, HeaderIfMatch,
		HeaderProducerID, HeaderProducerSequence, HeaderFence,
	}
}

// ResponseHeaders lists the headers of responses that a client needs to read. A gateway must expose them to browsers (CORS).
func ResponseHeaders() []string {
	return []string{
		"Retry-After", HeaderRequestID, HeaderReplayed, HeaderETag, HeaderNextOffset, HeaderEndOfSegment, HeaderSuccessors,
		HeaderAcked, HeaderEndOfTopic, HeaderPaused, HeaderMore, HeaderDropped, HeaderWarning,
	}
}
