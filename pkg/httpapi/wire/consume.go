package wire

import (
	"encoding/json"
	"strings"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// The values of ClaimRequest.Deliver.
const (
	// DeliverInline returns bodies in the response.
	DeliverInline = "inline"
	// DeliverReference returns presigned URLs instead.
	DeliverReference = "reference"
	// DeliverAuto is DeliverInline, except for an uploaded body that exceeds both max_bytes and its default.
	DeliverAuto = "auto"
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
	// Deliver is DeliverInline (the default), DeliverReference or DeliverAuto.
	Deliver string `json:"deliver,omitempty"`
	// Ack lists receipts to acknowledge before claiming, at most queue.MaxClaimReceipts.
	Ack *[]string `json:"ack,omitempty"`
}

// MessageList is the response to a claim or a peek. Only a peek has NextCursor. Only a claim with receipts has Acked,
// which holds one result per receipt, in order.
type MessageList struct {
	Messages   []Message       `json:"messages"`
	NextCursor string          `json:"next_cursor,omitempty"`
	Acked      []ReceiptResult `json:"acked,omitempty"`
	// End is set on a claim if the topic is sealed and the subscription has finished all its messages.
	End bool `json:"end,omitempty"`
	// Paused is set on a claim if the subscription or its topic is paused, or if its result topic is blocked.
	Paused bool `json:"paused,omitempty"`
	// More is set on an empty claim if the request has reached a limit on its work, such as skipping filtered or blocked
	// messages. The client should claim again immediately.
	More bool `json:"more,omitempty"`
	// Examined is set on a peek that searches by key or header. It counts the messages that were compared.
	Examined uint64 `json:"examined,omitempty"`
}

// Message is a message in a response. One of Body, BodyBase64 and Reference is set. BodyBase64 and KeyBase64 are used
// for bytes that are not UTF-8. Attempt, Receipt and ClaimExpiresAt are set if the message is claimed.
type Message struct {
	// ID is empty for a delayed message, which has a DelayedID.
	ID        string `json:"id,omitempty"`
	DelayedID string `json:"delayed_id,omitempty"`
	// SQSMessageID is the MessageId that SQS clients see. It is set if the topic is an SQS queue and the request has body_bytes.
	SQSMessageID string `json:"sqs_message_id,omitempty"`
	// Version identifies the state of a delayed message, for DelayedPatch.IfVersion.
	Version    string     `json:"version,omitempty"`
	Key        string     `json:"key,omitempty"`
	KeyBase64  string     `json:"key_base64,omitempty"`
	Body       *string    `json:"body,omitempty"`
	BodyBase64 *string    `json:"body_base64,omitempty"`
	Reference  *Reference `json:"reference,omitempty"`
	// Size is the size of a delayed message's body in bytes. A body larger than queue.MaxInlineMessageBytes is
	// left out. Size is also set if Truncated is.
	Size    *int64            `json:"size,omitempty"`
	Headers map[string]string `json:"headers,omitempty"`
	DedupID string            `json:"dedup_id,omitempty"`
	// Named says that DedupID is the name of a replacement.
	Named     bool   `json:"named,omitempty"`
	Attempt   uint32 `json:"attempt,omitempty"`
	Receipt   string `json:"receipt,omitempty"`
	CreatedAt Time   `json:"created_at,omitzero"`
	VisibleAt Time   `json:"visible_at,omitzero"`
	// ExpiresAt is absent if the message does not expire.
	ExpiresAt      Time `json:"expires_at,omitzero"`
	ClaimExpiresAt Time `json:"claim_expires_at,omitzero"`
	// Truncated is set if the body is longer than the request's body_bytes, so that only its beginning is included.
	Truncated bool `json:"truncated,omitempty"`
	// Error is set instead of a body that cannot be read; other messages are not affected.
	Error *Error `json:"error,omitempty"`
	// LastAttempt is set on the last delivery that max_deliveries allows. If it fails, the message is dead-lettered.
	LastAttempt bool `json:"last_attempt,omitempty"`
	// RunAlone is set on a last delivery that follows an expired claim. The message may have crashed a worker, so it should
	// run with no other job in its process.
	RunAlone bool `json:"run_alone,omitempty"`
}

// Reference is a presigned URL for one body, or for the batch that contains it.
type Reference struct {
	URL string `json:"url"`
	// Headers must be sent unchanged.
	Headers map[string]string `json:"headers,omitempty"`
	// Offset and Length are the byte range of the object to read. The range holds the body, or with FormatBatch the
	// whole encoded batch, because a body in a compressed batch has no byte range of its own.
	Offset int64 `json:"offset"`
	Length int64 `json:"length"`
	// Checksum is the checksum of the body: "crc32c:" and 8 hexadecimal digits. It is absent if unknown. A batch
	// contains its own checksums.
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
	// Results are at most queue.MaxBatchRecords. Each is appended to the subscription's result topic together with its ack.
	Results []ResultIn `json:"results,omitempty"`
	// Progress has the last progress of some of the receipts' jobs, in a job queue. A failure to store it does not fail the ack.
	Progress []JobProgress `json:"progress,omitempty"`
}

// ReleaseRequest is the body of POST release.
type ReleaseRequest struct {
	Receipts []string `json:"receipts"`
	// Delay is 0 to queue.MaxReleaseDelay, in seconds; it defaults to the subscription's backoff.
	Delay *float64 `json:"delay,omitempty"`
	// CountDelivery defaults to true.
	CountDelivery *bool `json:"count_delivery,omitempty"`
	// Reason is at most MaxReasonBytes of UTF-8.
	Reason string `json:"reason,omitempty"`
	// DeadLetter moves the messages to the dead-letter topic now.
	DeadLetter bool `json:"dead_letter,omitempty"`
	// StackTrace is at most queue.MaxStackTraceBytes of UTF-8. The messages that this release dead-letters keep it.
	StackTrace string `json:"stack_trace,omitempty"`
}

// MaxReasonBytes bounds the reason of a release.
const MaxReasonBytes = 256

// ExtendRequest is the body of POST extend.
type ExtendRequest struct {
	Receipts []string `json:"receipts"`
	// VisibilityTimeout counts from now; queue.MinVisibilityTimeout to
	// queue.MaxVisibilityTimeout, in seconds. It may be omitted if References is set, and the claims then stay as they are.
	VisibilityTimeout *float64 `json:"visibility_timeout,omitempty"`
	// CountDelivery says whether the expiry of the claims will count as a delivery. A consumer that begins to stop sets it to false
	// for its running jobs. If it is omitted, the last choice stays. It cannot be combined with the fields below.
	CountDelivery *bool `json:"count_delivery,omitempty"`
	// References requests a fresh URL for the body of each message. There may then be at most queue.MaxReferences
	// receipts, and each must name one message.
	References bool `json:"references,omitempty"`
	// Start, unless empty, is a random token of the caller that starts jobs. Each receipt must name one message, and succeeds only if
	// its claim is live and nobody has started it with another token. It is then replaced by ReceiptResult.Receipt.
	Start string `json:"start,omitempty"`
	// Upload is a step of the upload of a large result. There must be one receipt, whose claim is live unless the upload
	// repeats its job's stored result. VisibilityTimeout may be omitted.
	Upload *UploadsRequest `json:"upload,omitempty"`
	// Message requests the message itself, in ReceiptResult.Message. There must be one receipt, whose claim is live.
	// VisibilityTimeout may be omitted.
	Message bool `json:"message,omitempty"`
	// Progress has the latest progress of some of the receipts' jobs, in a job queue. VisibilityTimeout may be omitted.
	Progress []JobProgress `json:"progress,omitempty"`
	// Overdue reports that the handlers of these messages have ignored their timeout, and still run. The subscription has
	// ProblemHandlerOverdue until the claims end. Each receipt must name one message. It can be combined only with VisibilityTimeout,
	// which it needs, and Progress.
	Overdue bool `json:"overdue,omitempty"`
	// Check only asks which of the receipts' jobs are cancelled. It changes nothing, does not verify the claims, and cannot be combined
	// with other fields.
	Check bool `json:"check,omitempty"`
}

// JobProgress is what a handler has reported about the job of one receipt.
type JobProgress struct {
	Receipt string `json:"receipt"`
	// Value is any JSON value but null, of at most queue.MaxProgressBytes without white space.
	Value json.RawMessage `json:"value"`
}

// EndPollResult is the response to DELETE polls/{poll}.
type EndPollResult struct {
	// Ended is false if this server has no claim with that HeaderPollID in progress.
	Ended bool `json:"ended"`
}

// ReceiptsAnswer has one result for each receipt, in order.
type ReceiptsAnswer struct {
	Results []ReceiptResult `json:"results"`
	// Upload is the response to ExtendRequest.Upload, unless the receipt has failed.
	Upload *UploadsAnswer `json:"upload,omitempty"`
}

// FormatAcked encodes results as the value of HeaderAcked.
func FormatAcked(results []ReceiptResult) string {
	list := make([]string, len(results))
	for i, r := range results {
		list[i] = ackedOK
		if r.Error != nil {
			list[i] = string(r.Error.Code)
		}
	}
	return strings.Join(list, ",")
}

// ParseAcked decodes the value of HeaderAcked. It returns nil for an empty value. The header carries only error codes,
// so each error gets the generic message of its code.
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

// ReceiptResult is the result for one receipt. Either OK or Error is set.
type ReceiptResult struct {
	OK    bool   `json:"ok,omitempty"`
	Error *Error `json:"error,omitempty"`
	// Reference is the response to ExtendRequest.References. It is absent for a body in the metadata store, which has no URL.
	Reference *Reference `json:"reference,omitempty"`
	// Receipt is the response to ExtendRequest.Start. From now on, only this receipt settles or extends the message.
	Receipt string `json:"receipt,omitempty"`
	// Message is the response to ExtendRequest.Message. A large body comes by reference.
	Message *Message `json:"message,omitempty"`
	// Cancelled accompanies OK in the response to an extension: the job was cancelled, so its handler should stop. Its worker keeps
	// extending the claim until then, and then settles it in any way.
	Cancelled bool `json:"cancelled,omitempty"`
}

// RecordList is a part of a segment, read as a log.
type RecordList struct {
	Records []Message `json:"records"`
	// NextOffset is the offset for the next read. It also advances past expired records.
	NextOffset queue.Offset `json:"next_offset"`
	// EndOfSegment is set at the end of a sealed segment. Reading continues in Successors.
	EndOfSegment bool              `json:"end_of_segment"`
	Successors   []queue.SegmentID `json:"successors"`
	// Dropped is how many messages from the requested offset on were dropped by truncation, a purge or retention.
	Dropped uint64 `json:"dropped,omitempty"`
	// History is an opaque value that identifies the messages before NextOffset, so that a read can detect a restore or a
	// failover that has lost them. Keep it with the offset, and pass both to the next read. Servers on DynamoDB do not set it.
	History string `json:"history,omitempty"`
	// PrimaryChanged is set if the storage was restored, has failed over or has restarted since the request's History was
	// issued. There are no messages then. If NextOffset is below the requested offset, the messages in between were lost.
	// After a failover, new messages get their IDs.
	PrimaryChanged bool `json:"primary_changed,omitempty"`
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
	Headers map[string]string `json:"headers,omitzero"`
	// Delay counts from the message's creation, in seconds, up to the topic's max_delay. 0 means now, and any other delay
	// must not have passed.
	Delay *float64 `json:"delay,omitempty"`
	// DeliverAt is as in MessageIn.
	DeliverAt *string `json:"deliver_at,omitempty"`
	// IfVersion makes the edit fail with queue.CodePreconditionFailed unless it is the message's current Version.
	IfVersion *string `json:"if_version,omitempty"`
}
