package wire

import (
	"strings"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// Ways to deliver.
const (
	// DeliverInline returns bodies in the response.
	DeliverInline = "inline"
	// DeliverReference returns presigned URLs instead.
	DeliverReference = "reference"
)

// ClaimRequest is the body of POST claims.
type ClaimRequest struct {
	// MaxMessages is 1 to queue.MaxClaimMessages; queue.DefaultClaimMessages by default.
	MaxMessages *int `json:"max_messages,omitempty"`
	// MaxBytes is 1 to queue.MaxClaimBytes; queue.DefaultClaimBytes by default.
	MaxBytes *int64 `json:"max_bytes,omitempty"`
	// Wait is 0 to queue.MaxWait, in seconds.
	Wait *float64 `json:"wait,omitempty"`
	// VisibilityTimeout is queue.MinVisibilityTimeout to queue.MaxVisibilityTimeout, in seconds; it defaults to
	// the subscription's.
	VisibilityTimeout *float64 `json:"visibility_timeout,omitempty"`
	// Deliver is DeliverInline (the default) or DeliverReference.
	Deliver string `json:"deliver,omitempty"`
	// Ack are receipts to acknowledge first, at most queue.MaxClaimReceipts; nil for none.
	Ack *[]string `json:"ack,omitempty"`
}

// MessageList is the response of claims and of a peek. Only a peek has a NextCursor, and only a claim with receipts has
// Acked: a result for each, in order.
type MessageList struct {
	Messages   []Message       `json:"messages"`
	NextCursor string          `json:"next_cursor,omitempty"`
	Acked      []ReceiptResult `json:"acked,omitempty"`
	// End, of a claim: the topic is sealed, and the subscription has finished all of its messages.
	End bool `json:"end,omitempty"`
	// Paused, of a claim: the subscription or its topic is.
	Paused bool `json:"paused,omitempty"`
	// More, of a claim without messages: the filter has skipped as many as one call may. Claim again at once.
	More bool `json:"more,omitempty"`
}

// Message is a message as it is read. Either Body, BodyBase64 or Reference is set; BodyBase64 and KeyBase64 are used for bytes
// that are not UTF-8. Attempt, Receipt and ClaimExpiresAt are set if the message is claimed.
type Message struct {
	// ID is empty for a delayed message, which has a DelayedID.
	ID         string     `json:"id,omitempty"`
	DelayedID  string     `json:"delayed_id,omitempty"`
	Key        string     `json:"key,omitempty"`
	KeyBase64  string     `json:"key_base64,omitempty"`
	Body       *string    `json:"body,omitempty"`
	BodyBase64 *string    `json:"body_base64,omitempty"`
	Reference  *Reference `json:"reference,omitempty"`
	// Size is the size of a delayed message's body in bytes. A body larger than queue.MaxInlineMessageBytes is
	// left out.
	Size      *int64            `json:"size,omitempty"`
	Headers   map[string]string `json:"headers,omitempty"`
	DedupID   string            `json:"dedup_id,omitempty"`
	Attempt   uint32            `json:"attempt,omitempty"`
	Receipt   string            `json:"receipt,omitempty"`
	CreatedAt Time              `json:"created_at,omitzero"`
	VisibleAt Time              `json:"visible_at,omitzero"`
	// ExpiresAt is absent if the message does not expire.
	ExpiresAt      Time `json:"expires_at,omitzero"`
	ClaimExpiresAt Time `json:"claim_expires_at,omitzero"`
	// Error is set instead of a body that cannot be read; other messages are not affected.
	Error *Error `json:"error,omitempty"`
}

// Reference is a presigned URL for one body, or for the batch that contains it.
type Reference struct {
	URL string `json:"url"`
	// Headers must be sent unchanged.
	Headers map[string]string `json:"headers,omitempty"`
	// Offset and Length are the bytes of the object to read: the body, or with FormatBatch the
	// whole encoded batch, because a body inside a compressed batch has no bytes of its own.
	Offset int64 `json:"offset"`
	Length int64 `json:"length"`
	// Checksum is the body's, "crc32c:" and 8 digits; absent if it is not known. A batch contains its own.
	Checksum  string `json:"checksum,omitempty"`
	ExpiresAt Time   `json:"expires_at"`
	// Format is FormatPayload or FormatBatch; Record is the message's number in the batch.
	Format string `json:"format"`
	Record *int   `json:"record,omitempty"`
}

// ReceiptsRequest is the body of POST ack.
type ReceiptsRequest struct {
	// Receipts are 1 to queue.MaxReceipts.
	Receipts []string `json:"receipts"`
}

// ReleaseRequest is the body of POST release.
type ReleaseRequest struct {
	Receipts []string `json:"receipts"`
	// Delay is 0 to queue.MaxVisibilityTimeout, in seconds; it defaults to the subscription's backoff.
	Delay *float64 `json:"delay,omitempty"`
	// CountDelivery defaults to true.
	CountDelivery *bool `json:"count_delivery,omitempty"`
	// Reason is at most MaxReasonBytes of UTF-8.
	Reason string `json:"reason,omitempty"`
	// DeadLetter moves the messages to the dead-letter topic now.
	DeadLetter bool `json:"dead_letter,omitempty"`
}

// MaxReasonBytes bounds the reason of a release.
const MaxReasonBytes = 256

// ExtendRequest is the body of POST extend.
type ExtendRequest struct {
	Receipts []string `json:"receipts"`
	// VisibilityTimeout counts from now; queue.MinVisibilityTimeout to
	// queue.MaxVisibilityTimeout, in seconds.
	VisibilityTimeout *float64 `json:"visibility_timeout"`
}

// ReceiptsAnswer has one result for each receipt, in order.
type ReceiptsAnswer struct {
	Results []ReceiptResult `json:"results"`
}

// FormatAcked is the HeaderAcked for results.
func FormatAcked(results []ReceiptResult) string {
	list := make([]string, len(results))
	for i, r := range results {
		if list[i] = ackedOK; r.Error != nil {
			list[i] = string(r.Error.Code)
		}
	}
	return strings.Join(list, ",")
}

// ParseAcked gives the results that a HeaderAcked stands for; none if it is empty. Of an error it has the code alone.
func ParseAcked(header string) (results []ReceiptResult) {
	if header == "" {
		return nil
	}
	for code := range strings.SplitSeq(header, ",") {
		r := ReceiptResult{OK: code == ackedOK}
		if !r.OK {
			r.Error = &Error{Code: queue.Code(code), Message: publicMessage(queue.Code(code)), Retryable: queue.Code(code).Retryable()}
		}
		results = append(results, r)
	}
	return results
}

const ackedOK = "ok"

// ReceiptResult is OK or an Error.
type ReceiptResult struct {
	OK    bool   `json:"ok,omitempty"`
	Error *Error `json:"error,omitempty"`
}

// RecordList is a part of a segment, read as a log.
type RecordList struct {
	Records []Message `json:"records"`
	// NextOffset is where to continue; it also moves past expired records.
	NextOffset queue.Offset `json:"next_offset"`
	// EndOfSegment: the end of a sealed segment was reached; continue with Successors.
	EndOfSegment bool              `json:"end_of_segment"`
	Successors   []queue.SegmentID `json:"successors"`
	// Dropped is how many messages from the requested offset on were dropped by truncation, a purge or retention.
	Dropped uint64 `json:"dropped,omitempty"`
}

// DelayedList is a page of delayed messages, by visible time.
type DelayedList struct {
	Messages   []Message `json:"messages"`
	NextCursor string    `json:"next_cursor,omitempty"`
}

// DelayedPatch edits a delayed message; omitted fields are left unchanged.
type DelayedPatch struct {
	Body       Text `json:"body,omitzero"`
	BodyBase64 Text `json:"body_base64,omitzero"`
	// Headers replace all headers of the message.
	Headers map[string]string `json:"headers,omitempty"`
	// Delay counts from the message's creation, in seconds, 0 to the topic's max_delay.
	Delay *float64 `json:"delay,omitempty"`
}
