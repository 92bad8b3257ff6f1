package logview

import (
	"github.com/spillway-mq/spillway/internal/core/segment"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Delivery is a run of consecutive messages of one segment, under one claim, whose bytes are in one batch or payload.
type Delivery struct {
	Segment queue.SegmentID
	// Offset is the offset of the first message, and Count the number of messages.
	Offset queue.Offset
	Count  int
	Claim  queue.ClaimID
	// Attempt is the delivery count of each message, from 1.
	Attempt uint32
	// LastAttempt and RunAlone are as in a wire.Message.
	LastAttempt, RunAlone bool
	// PreviousFailure is why the previous delivery failed, if that is known.
	PreviousFailure string
	// Progress, unless nil, is the last that an earlier attempt has reported. Count is then 1.
	Progress []byte
	// HasOwnJobID says that the messages are jobs whose IDs their senders cannot name.
	HasOwnJobID bool
	// ClaimExpires is when the claim expires unless it is extended; 0 for a peek.
	ClaimExpires queue.Millis
	// FirstDelivered is when the messages were first claimed, if the subscription records that.
	FirstDelivered queue.Millis
	// ClaimedFrom is the record of Segment; nil for a peek.
	ClaimedFrom *record.Segment
	// Ref locates the bytes, and carries the times and headers that apply to all of the messages.
	Ref *record.Ref
	// Source is the stored ref and its place in the segment. Ref differs from it if the URL is that of a copy.
	Source segment.Located
	// First is the position of the first message in its batch. (Ref.First is that of the whole ref.)
	First uint32
	// Data is the whole encoded batch, or the body of a payload ref. It is nil if Presigned is set, and must not be
	// modified.
	Data []byte
	// Opened is the parsed index of Data, if Data is a batch.
	Opened *batch.Index
	// Presigned is set for a delivery by reference, and lets the client fetch the object. Index then holds the batch's
	// encoded header and index, which list keys, headers and byte ranges; it is nil for a payload.
	Presigned        *blob.Request
	PresignedExpires queue.Millis
	Index            []byte
	// Prefixes replaces Data in the result of a read with BodyBytes, and has the beginning of each body. Index is then
	// set as for a delivery by reference.
	Prefixes []segment.BodyPrefix
	// Unreadable marks listed dead letters whose bytes are missing or damaged. Only their Ref describes them.
	Unreadable bool
}
