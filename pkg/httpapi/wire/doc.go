// Package wire has the types of the HTTP API: the JSON bodies of all calls, and the binary stream of deliveries. Server, Go
// client and CLI share it; docs/openapi.yaml describes it for other clients.
//
// Vocabulary: a result is the outcome for one entry of a call; a run is the outcome for consecutive messages of a
// batch; a frame is one delivery in the binary stream: a header, and the bytes of its messages as they
// are stored.
//
// Invariants: field names are snake_case; a time is RFC 3339 with milliseconds, UTC; a duration is a
// float64 of seconds. Pointer fields are nil if they are omitted, so that "absent" and "zero" differ. The frame decoder accepts
// untrusted input: it returns errors, does not panic, and allocates no more memory than the input has bytes.
//
// Non-goals: no HTTP, no validation beyond form (internal/transport/rest checks requests), no retries.
package wire

// Media types and headers of the API.
const (
	// MediaTypeJSON is the default of every call.
	MediaTypeJSON = "application/json"
	// MediaTypeBatch, as Content-Type of a produce call, is one encoded batch (docs/internals/formats.md); as
	// Accept of a claim it asks for a stream of frames.
	MediaTypeBatch = "application/vnd.spillway.batch"

	// HeaderRequestID is in every response; a request may set its own, 1 to 128 printable ASCII
	// characters.
	HeaderRequestID = "X-Request-Id"
	// HeaderWarning, in a successful response, is a text for the person who made the change: for example that the server's
	// configuration file will undo it.
	HeaderWarning = "Spillway-Warning"
	// HeaderIdempotencyKey makes a produce call safe to retry within queue.IdempotencyWindow.
	HeaderIdempotencyKey = "Idempotency-Key"
	// HeaderReplayed is "true" in a response that an earlier call with the same Idempotency-Key has had.
	HeaderReplayed = "Idempotent-Replayed"
	// HeaderETag stands for the configuration of a topic or subscription in a response; with it as HeaderIfMatch, a PATCH
	// changes only the configuration that was read.
	HeaderETag    = "ETag"
	HeaderIfMatch = "If-Match"
	// HeaderProducerID and HeaderProducerSequence are a batch call's "producer" object.
	HeaderProducerID       = "Spillway-Producer-Id"
	HeaderProducerSequence = "Spillway-Producer-Sequence"
	// HeaderNextOffset, HeaderEndOfSegment ("true" or "false") and HeaderSuccessors (comma-separated ids) are the
	// fields of a RecordList besides its records, if the response is a stream of frames.
	HeaderNextOffset   = "Spillway-Next-Offset"
	HeaderEndOfSegment = "Spillway-End-Of-Segment"
	HeaderSuccessors   = "Spillway-Successors"
	// HeaderDropped is the field dropped of such a response. It is absent if that is 0.
	HeaderDropped = "Spillway-Dropped"
	// HeaderAcked is the field acked of a claim's response if that is a stream of frames: "ok" or an error code for each
	// receipt, comma-separated.
	HeaderAcked = "Spillway-Acked"
	// HeaderEndOfTopic is "true" where such a response has the field end.
	HeaderEndOfTopic = "Spillway-End-Of-Topic"
	// HeaderPaused is "true" where such a response has the field paused.
	HeaderPaused = "Spillway-Paused"
	// HeaderMore is "true" where such a response has the field more.
	HeaderMore = "Spillway-More"
	// HeaderFence, percent-encoded, and the parameter QueryExpectedOffset (Offsets.String) are a batch call's "fence" and
	// "expected_offset".
	HeaderFence         = "Spillway-Fence"
	QueryExpectedOffset = "expected_offset"
)
