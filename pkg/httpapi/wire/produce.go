package wire

import "github.com/spillway-mq/spillway/pkg/queue"

// ProduceRequest is the JSON body of POST messages.
type ProduceRequest struct {
	// Messages are 1 to queue.MaxBatchRecords.
	Messages []MessageIn `json:"messages"`
	Producer *Producer   `json:"producer,omitempty"`
	// Fence is the fencing token of the topic's exclusive writer.
	Fence string `json:"fence,omitempty"`
	// ExpectedOffset makes the request atomic and conditional: the messages are stored only if each listed segment is
	// open and has the given next offset.
	ExpectedOffset Offsets `json:"expected_offset,omitzero"`
}

// Producer makes a produce request safe to retry. The sequence number of an id increases with each request.
type Producer struct {
	// ID is 1 to queue.MaxProducerIDBytes bytes.
	ID string `json:"id"`
	// Sequence is 1 to 2^53-1; gaps are allowed.
	Sequence *uint64 `json:"sequence"`
}

// Text is a JSON string held as bytes, which saves a copy. Nil means absent.
type Text []byte

// MarshalText implements encoding.TextMarshaler.
func (t Text) MarshalText() ([]byte, error) { return t, nil }

// UnmarshalText implements encoding.TextUnmarshaler.
func (t *Text) UnmarshalText(text []byte) error {
	*t = append(Text{}, text...)
	return nil
}

// MessageIn is a message to produce. Body and BodyBase64 exclude each other, as do Key and KeyBase64;
// without a body the message is empty.
type MessageIn struct {
	Key        string            `json:"key,omitempty"`
	KeyBase64  string            `json:"key_base64,omitempty"`
	Body       Text              `json:"body,omitzero"`
	BodyBase64 Text              `json:"body_base64,omitzero"`
	Headers    map[string]string `json:"headers,omitempty"`
	// Delay is 0 to the topic's max_delay, in seconds.
	Delay *float64 `json:"delay,omitempty"`
	// DeliverAt is when the message becomes visible, in RFC 3339 with a time zone, at most the topic's max_delay ahead. A
	// time in the past means now. It excludes Delay.
	DeliverAt *string `json:"deliver_at,omitempty"`
	// TTL is 0.001 to queue.MaxTTL, in seconds.
	TTL     *float64 `json:"ttl,omitempty"`
	DedupID string   `json:"dedup_id,omitempty"`
}

// ProduceAnswer has one result for each message, in order. An accepted reference of format "batch" has one for each
// record of the batch; a rejected one has a single result.
type ProduceAnswer struct {
	Results []ProduceResult `json:"results"`
}

// ProduceResult is the result for one message: an ID, a DelayedID, or an Error.
type ProduceResult struct {
	ID        string   `json:"id,omitempty"`
	DelayedID string   `json:"delayed_id,omitempty"`
	CreatedAt Time     `json:"created_at,omitzero"`
	VisibleAt Time     `json:"visible_at,omitzero"`
	ExpiresAt Time     `json:"expires_at,omitzero"`
	Warnings  []string `json:"warnings,omitempty"`
	Error     *Error   `json:"error,omitempty"`
	// Duplicate reports that a message with the same dedup_id was stored earlier. The id and the times are those of the
	// earlier message.
	Duplicate bool `json:"duplicate,omitempty"`
}

// ReplaceResult is the response to PUT named. Error and Duplicate are never set.
type ReplaceResult struct {
	ProduceResult
	// Replaced reports that a message of that name was waiting, and is never delivered.
	Replaced bool `json:"replaced"`
}

// RunsAnswer is the response to an encoded batch.
type RunsAnswer struct {
	Runs []Run `json:"runs"`
}

// Run is the result for Count consecutive records of a batch, starting with record First. Record First+i is message
// Offset+i of Segment; if it is delayed, its id is DelayedID with i added to the last number.
type Run struct {
	First     int             `json:"first"`
	Count     int             `json:"count"`
	Segment   queue.SegmentID `json:"segment,omitempty"`
	Offset    queue.Offset    `json:"offset"`
	DelayedID string          `json:"delayed_id,omitempty"`
	CreatedAt Time            `json:"created_at,omitzero"`
	VisibleAt Time            `json:"visible_at,omitzero"`
	// ExpiresAt is absent if the messages do not expire.
	ExpiresAt Time     `json:"expires_at,omitzero"`
	Warnings  []string `json:"warnings,omitempty"`
	// Error is set if the messages were rejected.
	Error *Error `json:"error,omitempty"`
	// Duplicate is as in ProduceResult.
	Duplicate bool `json:"duplicate,omitempty"`
}

// Formats of a referenced object.
const (
	// FormatPayload means that the object is the body of one message.
	FormatPayload = "payload"
	// FormatBatch means that the object is one encoded batch.
	FormatBatch = "batch"
)

// ReferencesRequest submits uploaded objects.
type ReferencesRequest struct {
	// References are 1 to queue.MaxReferences.
	References []ReferenceIn `json:"references"`
	Producer   *Producer     `json:"producer,omitempty"`
	// Fence and ExpectedOffset are as in ProduceRequest.
	Fence          string  `json:"fence,omitempty"`
	ExpectedOffset Offsets `json:"expected_offset,omitzero"`
}

// ReferenceIn submits one uploaded object. The fields of a message belong to format "payload" only.
type ReferenceIn struct {
	Object string `json:"object"`
	// Format is FormatPayload or FormatBatch.
	Format    string            `json:"format"`
	Key       string            `json:"key,omitempty"`
	KeyBase64 string            `json:"key_base64,omitempty"`
	Headers   map[string]string `json:"headers,omitempty"`
	Delay     *float64          `json:"delay,omitempty"`
	DeliverAt *string           `json:"deliver_at,omitempty"`
	TTL       *float64          `json:"ttl,omitempty"`
	DedupID   string            `json:"dedup_id,omitempty"`
	// KeyDerived says that the sender has applied the topic's partition_key, so a message without a key has none. It belongs
	// to both formats.
	KeyDerived bool `json:"key_derived,omitempty"`
	// Size and Checksum, if set, must match the object.
	Size     *int64 `json:"size,omitempty"`
	Checksum string `json:"checksum,omitempty"`
}
