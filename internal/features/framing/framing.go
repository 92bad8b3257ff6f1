// Package framing converts the deliveries of package consume to wire frames and messages, for the HTTP API and for
// triggers.
//
// It never copies a body, and yields every message of a delivery, with an error if the message cannot be read. Encoding
// frames and making URLs absolute are left to the caller.
package framing

import (
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// FromDelivery converts a delivery to a frame.
func FromDelivery(d *logview.Delivery) *wire.Frame {
	ref := d.Ref
	f := &wire.Frame{
		Kind: wire.FrameBatch, Segment: d.Segment, Offset: d.Offset, Count: d.Count, First: d.First,
		Created: ref.Created, Visible: ref.Visible, DefaultTTL: ref.DefaultTTL,
		OneExpiry: ref.MinExpires == ref.MaxExpires, Slot: ref.Slot, Key: ref.Key, Headers: ref.Headers,
		Payload: d.Data, Opened: d.Opened,
	}
	if f.OneExpiry {
		f.Expires = ref.MinExpires
	}
	if ref.Kind == record.RefPayload {
		f.Kind, f.First, f.OneExpiry, f.Expires = wire.FramePayload, 0, true, ref.MinExpires
		f.CRC, f.HasCRC = ref.CRC, ref.HasCRC
	}
	if d.Claim != (queue.ClaimID{}) {
		f.Claimed, f.Claim, f.Attempt, f.ClaimExpires = true, d.Claim, d.Attempt, d.ClaimExpires
		f.LastAttempt, f.RunAlone = d.LastAttempt, d.RunAlone
		f.Headers = f.Headers.Without(queue.HeaderProgress) // an upload's sender may have copied it
	}
	f.Headers = withJobID(f.Headers, d)
	if d.Progress != nil {
		f.Headers = f.Headers.Merge(map[string]string{queue.HeaderProgress: asciiJSON(d.Progress)})
	}
	if d.Presigned != nil {
		headers, _ := batch.MakeHeaders(d.Presigned.Headers) // the server's own headers are within the limits
		f.Payload = d.Index
		f.Reference = &wire.FrameReference{
			URL: d.Presigned.URL, Headers: headers, Expires: d.PresignedExpires,
			Pos: ref.Pos, Len: ref.Len,
		}
	}
	return f
}

// HideSource redacts the source topic and subscription in the headers of dead letters if that topic is outside the recipient's scope.
func HideSource(f *wire.Frame, scope record.Scope) {
	if scope == "" {
		return
	}
	if source, ok := f.Headers.Get(queue.HeaderDeadSourceTopic); ok && !scope.Covers(source) {
		f.Headers = f.Headers.Merge(map[string]string{queue.HeaderDeadSourceTopic: record.HiddenName, queue.HeaderDeadSubscription: record.HiddenName})
	}
}

// Reference returns where a message's body is stored. A body in a compressed batch has no byte range of its own, so the
// reference then covers the whole batch.
func Reference(f *wire.Frame, d *wire.Delivered) *wire.Reference {
	r := f.Reference
	out := &wire.Reference{
		URL: r.URL, Headers: r.Headers.Map(), Offset: r.Pos, Length: r.Len, ExpiresAt: wire.Time(r.Expires),
		Format: wire.FormatPayload,
	}
	if d.BodyPos < 0 {
		out.Format, out.Record = wire.FormatBatch, wire.Of(d.Record)
		return out
	}
	if f.Kind == wire.FrameBatch {
		out.Offset, out.Length = r.Pos+d.BodyPos, d.BodyLen
	}
	if d.HasCRC {
		out.Checksum = blob.FormatChecksum(d.BodyCRC)
	}
	return out
}

// OnlyReference is Reference for a frame that delivers one message by reference.
func OnlyReference(f *wire.Frame) (reference *wire.Reference, err error) {
	EachMessage(f, func(d wire.Delivered, readErr error) {
		if err = readErr; err == nil {
			reference = Reference(f, &d)
		}
	})
	return reference, err
}

// EachMessage yields the messages of a frame. If its batch cannot be opened, each message comes with that error, and
// has only its ID, receipt, attempt and times.
func EachMessage(f *wire.Frame, yield func(wire.Delivered, error)) {
	for d, err := range f.Messages() {
		if d.ID.Segment == "" {
			yieldUnreadable(f, err, yield)
			return
		}
		yield(d, err)
	}
}

func yieldUnreadable(f *wire.Frame, err error, yield func(wire.Delivered, error)) {
	for i := range f.Count {
		offset := f.Offset + queue.Offset(i)
		d := wire.Delivered{
			ID: queue.MessageID{Segment: f.Segment, Offset: offset}, Attempt: f.Attempt, Created: f.Created,
			Visible: max(f.Visible, f.Created), ClaimExpires: f.ClaimExpires, LastAttempt: f.LastAttempt, RunAlone: f.RunAlone,
			Receipt: queue.Receipt{Segment: f.Segment, Claim: f.Claim, Lo: offset, Hi: offset + 1},
		}
		yield(d, err)
	}
}
