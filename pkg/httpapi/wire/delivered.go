package wire

import (
	"bytes"
	"hash/crc32"
	"iter"
	"time"

	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Delivered is one message of a frame.
type Delivered struct {
	ID   queue.MessageID
	Slot queue.Slot
	Key  []byte
	// Headers are the record's, overridden by those of the frame.
	Headers batch.Headers
	// Body is nil for a delivery by reference.
	Body    []byte
	DedupID []byte
	Attempt uint32
	// Receipt covers only this message. Its Claim is zero if the message is not claimed.
	Receipt queue.Receipt
	// Created is the commit time, and Visible is when the message became claimable. Expires and ClaimExpires are 0 if
	// they do not apply.
	Created, Visible, Expires, ClaimExpires queue.Millis
	// Record is the message's index in the frame's batch, or 0 for a FramePayload.
	Record int
	// BodyPos is the position of the body in the encoded batch, or 0 for a FramePayload. It is -1 if the batch is
	// compressed.
	BodyPos int64
	// BodyLen is the body's length in bytes before compression, BodyCRC its CRC32C if HasCRC.
	BodyLen int64
	BodyCRC uint32
	HasCRC  bool
	// LastAttempt and RunAlone are as in a Message.
	LastAttempt, RunAlone bool
}

// Receipt returns a receipt that covers all messages of a claimed frame.
func (f *Frame) Receipt() queue.Receipt {
	return queue.Receipt{
		Segment: f.Segment, Claim: f.Claim, Lo: f.Offset, Hi: f.Offset + queue.Offset(f.Count),
	}
}

// Messages iterates over the messages of f, in order. Their slices point into f and may be kept. A corrupt message is
// yielded without its body and with an error of KindCorrupt, and the iteration continues. If the frame's batch cannot
// be opened, Messages yields a single error, with a zero Delivered.
func (f *Frame) Messages() iter.Seq2[Delivered, error] {
	return func(yield func(Delivered, error) bool) {
		switch {
		case f.Kind == FramePayload:
			yield(f.payloadMessage())
		case f.Reference != nil:
			f.yieldFromIndex(yield)
		default:
			f.yieldInline(yield)
		}
	}
}

// commonFields returns the first message with only the fields that are common to all kinds of frames.
func (f *Frame) commonFields() Delivered {
	d := Delivered{
		ID: queue.MessageID{Segment: f.Segment, Offset: f.Offset}, Slot: f.Slot, Key: f.Key, Headers: f.Headers,
		Created: f.Created, Visible: f.Visible, Expires: f.Expires,
	}
	if d.Visible == 0 {
		d.Visible = f.Created
	}
	if f.Claimed {
		d.Attempt, d.ClaimExpires = f.Attempt, f.ClaimExpires
		d.LastAttempt, d.RunAlone = f.LastAttempt, f.RunAlone
		d.Receipt = queue.Receipt{Segment: f.Segment, Claim: f.Claim, Lo: f.Offset, Hi: f.Offset + 1}
	}
	return d
}

// overrides returns the headers that the frame adds to each record of its batch.
func (f *Frame) overrides() map[string]string { return f.Headers.Without(queue.HeaderFirstJobID).Map() }

// setJobID gives a job the header with its ID, unless that is the ID of its message. It replaces one that its sender has copied.
func (f *Frame) setJobID(d *Delivered) {
	switch first, ok := f.Headers.Get(queue.HeaderFirstJobID); {
	case !ok:
	case first == "":
		d.Headers = d.Headers.Without(queue.HeaderJobID)
	default:
		d.Headers = d.Headers.Merge(map[string]string{queue.HeaderJobID: queue.NthID(first, int(d.ID.Offset-f.Offset))})
	}
}

func (f *Frame) payloadMessage() (Delivered, error) {
	d := f.commonFields()
	d.BodyCRC, d.HasCRC = f.CRC, f.HasCRC
	d.Headers = d.Headers.Without(queue.HeaderFirstJobID)
	f.setJobID(&d)
	if f.Reference != nil {
		d.BodyLen = f.Reference.Len
		return d, nil
	}
	d.BodyLen = int64(len(f.Payload))
	if f.HasCRC && crc32.Checksum(f.Payload, crc32.MakeTable(crc32.Castagnoli)) != f.CRC {
		return d, corruptFrame("message %s: checksum mismatch", d.ID)
	}
	d.Body = f.Payload
	return d, nil
}

func (f *Frame) yieldFromIndex(yield func(Delivered, error) bool) {
	index, err := f.Opened, error(nil)
	if index == nil {
		index, err = batch.OpenIndex(f.Payload)
	}
	if err == nil && int(f.First)+f.Count > index.Count() {
		err = corruptFrame("records [%d,+%d) are not in a batch of %d", f.First, f.Count, index.Count())
	}
	if err != nil {
		yield(Delivered{}, err)
		return
	}
	overrides, h, d := f.overrides(), index.Header(), f.commonFields()
	for i, e := range index.EntriesOf(int(f.First), f.Count) {
		f.setRecord(&d, i, &e, overrides, &h)
		if !yield(d, nil) {
			return
		}
	}
}

func (f *Frame) open() (*batch.Reader, error) {
	if f.Opened != nil {
		return f.Opened.Open(f.Payload)
	}
	return batch.Open(f.Payload)
}

func (f *Frame) yieldInline(yield func(Delivered, error) bool) {
	r, err := f.open()
	if err == nil && int(f.First)+f.Count > r.Index().Count() {
		err = corruptFrame("records [%d,+%d) are not in a batch of %d", f.First, f.Count, r.Index().Count())
	}
	if err == nil {
		err = r.Seek(int(f.First), f.Count)
	}
	if err != nil {
		yield(Delivered{}, err)
		return
	}
	overrides, h, d := f.overrides(), r.Index().Header(), f.commonFields()
	// With CodecZstd bodies are in a buffer that the next block overwrites.
	volatile := h.Codec != batch.CodecNone
	var rec batch.Record
	for i := int(f.First); i < int(f.First)+f.Count; i++ {
		err := f.read(r, i, &rec)
		e := r.Entry()
		f.setRecord(&d, i, &e, overrides, &h)
		if err == nil {
			d.Body = rec.Body
			if volatile {
				d.Body = bytes.Clone(rec.Body)
			}
		}
		if !yield(d, err) {
			return
		}
	}
}

// read reads record i. If the record is corrupt, it positions the reader at the next one.
func (f *Frame) read(r *batch.Reader, i int, rec *batch.Record) error {
	if r.Next(rec) {
		return nil
	}
	err := r.Err()
	next := i + 1
	if seekErr := r.Seek(next, int(f.First)+f.Count-next); seekErr != nil {
		return seekErr
	}
	return err
}

// setRecord turns d, which came from commonFields, into the message of record i without its body. It overwrites every
// field that differs between records, so that one Delivered serves the whole frame.
func (f *Frame) setRecord(d *Delivered, i int, e *batch.Entry, overrides map[string]string, h *batch.Header) {
	d.ID.Offset = f.Offset + queue.Offset(i-int(f.First))
	if f.Claimed {
		d.Receipt.Lo, d.Receipt.Hi = d.ID.Offset, d.ID.Offset+1
	}
	d.Slot, d.Key, d.Headers, d.DedupID, d.Body = e.Slot, e.Key, e.Headers, e.DedupID, nil
	if f.Claimed { // a job's own header would pass for a checkpoint
		d.Headers = d.Headers.Without(queue.HeaderProgress)
	}
	if len(overrides) > 0 {
		d.Headers = d.Headers.Merge(overrides)
	}
	f.setJobID(d)
	d.Record, d.BodyLen, d.BodyCRC, d.HasCRC = i, e.BodyLen, e.BodyCRC, true
	d.BodyPos = int64(h.PrefixLen()) + e.BodyPos
	if h.Codec != batch.CodecNone {
		d.BodyPos = -1
	}
	d.Created = f.Created.Add(e.CreatedDelta)
	if f.Visible == 0 {
		d.Visible = d.Created
	}
	if f.OneExpiry {
		return
	}
	ttl := e.TTL
	if ttl == 0 {
		ttl = time.Duration(f.DefaultTTL) * time.Millisecond
	}
	d.Expires = 0
	if ttl > 0 {
		d.Expires = d.Created.Add(ttl)
	}
}
