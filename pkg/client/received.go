package client

import (
	"bufio"
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/tempbody"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// The identifiers of messages and claims.
type (
	// MessageID permanently identifies a message in a segment.
	MessageID = queue.MessageID
	// DelayedID identifies a message that is not visible yet.
	DelayedID = queue.DelayedID
	// Receipt identifies a claim on messages, for Ack, Release and Extend.
	Receipt = queue.Receipt
)

// Received is a message that was claimed or read. Its slices may share memory with other messages of the same response:
// do not modify them, and copy what you keep.
type Received struct {
	// ID is zero for a delayed message, which has a DelayedID.
	ID        MessageID
	DelayedID string
	// Version identifies the state of a delayed message, for DelayedEdit.IfVersion.
	Version string
	// Topic and Subscription are the names under which the message was claimed. They are empty if it is not claimed.
	Topic, Subscription string
	// Key is nil if the message has none.
	Key []byte
	// Body is nil if the message was delivered by reference and has not been fetched; see Open, Bytes, Save, File
	// and URL. An empty body may also be nil.
	Body []byte
	// Size is the length of the body in bytes, or -1 if it is unknown until the body is fetched.
	Size    int64
	DedupID string
	// Named reports that DedupID is the name under which ReplaceNamed has scheduled the message.
	Named bool
	// Truncated reports that Body is only the beginning of the body, because the request limited the length of bodies.
	Truncated bool
	// Attempt counts deliveries, from 1. Attempt and Receipt are zero if the message is not claimed.
	Attempt uint32
	Receipt Receipt
	// LastAttempt reports that the subscription's MaxDeliveries allows no further delivery, so a failure dead-letters the
	// message. RunAlone reports that, in addition, the previous claim expired, so the message may have crashed a worker. A
	// Consumer runs it with no other handler of its Client.
	LastAttempt, RunAlone bool
	// Created is the commit time, and Visible is when the message became or becomes claimable. Expires is zero if the
	// message never expires, and ClaimExpires is zero if it is not claimed. All are in UTC by the server's clock, with
	// millisecond precision.
	Created, Visible, Expires, ClaimExpires time.Time

	// Err is set, and the body is absent, if the message's stored bytes are damaged. Other messages are unaffected.
	Err error

	headers batch.Headers
	source  *bodySource // location of the body; nil if it was inline
	origin  *origin
	file    *tempbody.Reservation // set by File
	record  int                   // index of the message in the source's batch
	crc     uint32
	hasCRC  bool

	result   *resultHolder // may be nil until a result is set
	position *positionNode // nil unless a Reader without a group has read the message
	features features
}

// KeyText returns the key as it was submitted, or "" if the message has none. A key that is not UTF-8 keeps its bytes.
func (m *Received) KeyText() string { return string(m.Key) }

// JobID returns the ID that the job's submit returned. Unlike ID, it stays the same after a delay or a retry, and the job's result and
// dead letter have it too. It is the header queue.HeaderJobID, or else the message's own ID. Outside a job queue, a sender can set that header.
func (m *Received) JobID() string {
	if id, _ := m.Header(queue.HeaderJobID); id != "" {
		return id
	}
	if m.DelayedID != "" {
		return m.DelayedID
	}
	return m.ID.String()
}

// logName returns the noun and the ID by which logs name the message.
func (m *Received) logName() (noun, id string) { return m.failure(nil, false).logName() }

// failure returns an error about the message.
func (m *Received) failure(err error, deadLettered bool) *MessageError {
	failure := &MessageError{ID: m.ID, Err: err, DeadLettered: deadLettered}
	if m.InJobQueue() {
		failure.JobID = m.JobID()
	}
	return failure
}

// Header returns the value of one header, and whether the message has it.
func (m *Received) Header(name string) (value string, ok bool) {
	if m.Named && name == queue.HeaderName {
		return "", false
	}
	return m.headers.Get(name)
}

// Headers returns all headers, in a new map.
func (m *Received) Headers() map[string]string {
	headers := m.headers.Map()
	if m.Named {
		delete(headers, queue.HeaderName)
	}
	if len(headers) == 0 {
		return nil
	}
	return headers
}

// ByReference reports whether the body has not been fetched yet.
func (m *Received) ByReference() bool { return m.source != nil && m.Body == nil }

// setDelivered fills in a zero Received from a message of a frame. src locates the frame's bodies, and is nil if they
// are inline. The fields are assigned in place, because copying the whole struct costs more than decoding the message.
func (m *Received) setDelivered(d *wire.Delivered, src *bodySource) {
	m.ID, m.Key, m.Body, m.Size = d.ID, d.Key, d.Body, d.BodyLen
	if len(d.DedupID) > 0 {
		m.DedupID, m.Named = string(d.DedupID), d.Headers.IsName(d.DedupID)
	}
	m.Attempt, m.Receipt, m.LastAttempt, m.RunAlone = d.Attempt, d.Receipt, d.LastAttempt, d.RunAlone
	m.Created, m.Visible, m.Expires, m.ClaimExpires = d.Created.Time(), d.Visible.Time(), d.Expires.Time(), d.ClaimExpires.Time()
	m.headers, m.source, m.record, m.crc, m.hasCRC = d.Headers, src, d.Record, d.BodyCRC, d.HasCRC
}

// receivedOfJSON converts a message of a JSON response.
func receivedOfJSON(c *Client, topic, op string, in *wire.Message) (*Received, error) {
	m := &Received{
		DelayedID: in.DelayedID, Version: in.Version, DedupID: in.DedupID, Named: in.Named, Attempt: in.Attempt, Truncated: in.Truncated,
		LastAttempt: in.LastAttempt, RunAlone: in.RunAlone, origin: &origin{client: c, topic: topic},
		Created: in.CreatedAt.Millis().Time(), Visible: in.VisibleAt.Millis().Time(),
		Expires: in.ExpiresAt.Millis().Time(), ClaimExpires: in.ClaimExpiresAt.Millis().Time(),
	}
	var err error
	if in.ID != "" {
		if m.ID, err = queue.ParseMessageID(in.ID); err != nil {
			return nil, malformed(op, err)
		}
	}
	if in.Receipt != "" {
		if m.Receipt, err = queue.ParseReceipt(in.Receipt); err != nil {
			return nil, malformed(op, err)
		}
	}
	if m.Key, err = textOrBase64(&in.Key, in.KeyBase64); err != nil {
		return nil, malformed(op, err)
	}
	// Merge does not enforce the limits for producers, which a dead letter may exceed.
	m.headers = batch.Headers(nil).Merge(in.Headers)
	switch {
	case in.Error != nil:
		m.Err = apiError(op, in.Error)
	case in.Reference != nil:
		err = m.setReference(c, in.Reference)
	default:
		encoded := ""
		if in.BodyBase64 != nil {
			encoded = *in.BodyBase64
		}
		m.Body, err = textOrBase64(in.Body, encoded)
		m.Size = int64(len(m.Body))
	}
	if in.Size != nil {
		m.Size = *in.Size
	}
	if err != nil {
		return nil, malformed(op, err)
	}
	return m, nil
}

func textOrBase64(text *string, encoded string) ([]byte, error) {
	switch {
	case encoded != "":
		return base64.StdEncoding.DecodeString(encoded)
	case text == nil || *text == "":
		return nil, nil
	default:
		return []byte(*text), nil
	}
}

func receivedList(c *Client, topic, op string, in []wire.Message) ([]*Received, error) {
	out := make([]*Received, len(in))
	for i := range in {
		var err error
		if out[i], err = receivedOfJSON(c, topic, op, &in[i]); err != nil {
			return nil, err
		}
	}
	return out, nil
}

// frameBuffer holds a frame's header. It is small so that payloads bypass it instead of being copied once more.
const frameBuffer = 1 << 10

// frameCollector collects the messages of a stream of frames.
type frameCollector struct {
	origin *origin
	op     string
	// limit is the number of messages requested. A response with more is malformed.
	limit    int
	features features
	messages []*Received
}

// readAll reads to the end of the stream. On error, the messages of complete frames are kept.
func (f *frameCollector) readAll(ctx context.Context, body io.Reader) error {
	r := wire.NewFrameReader(bufio.NewReaderSize(body, frameBuffer))
	for {
		frame, err := r.Next()
		switch {
		case errors.Is(err, io.EOF):
			return nil
		case err != nil && ctx.Err() != nil:
			return transportError(ctx, f.op, err)
		case queue.Is(err, queue.KindCorrupt):
			return externalError{err} // not a stream of frames
		case err != nil:
			return err
		}
		if len(f.messages)+frame.Count > f.limit {
			return malformed(f.op, fmt.Errorf("more than the %d messages requested", f.limit))
		}
		f.add(frame)
	}
}

func (f *frameCollector) add(frame *wire.Frame) {
	// Inline messages share one allocation, as their bodies do. Messages by reference must not, because keeping one
	// would keep the bodies that were fetched for the others.
	var src *bodySource
	var shared []Received
	if frame.Reference != nil {
		src = f.origin.client.sourceOf(frame)
	} else {
		shared = make([]Received, frame.Count)
	}
	f.messages = slices.Grow(f.messages, frame.Count)
	for d, err := range frame.Messages() {
		if err != nil && d.ID.Segment == "" { // the whole batch is unreadable
			f.addUnreadable(frame, err)
			return
		}
		var m *Received
		if len(shared) > 0 {
			m, shared = &shared[0], shared[1:]
		} else {
			m = new(Received)
		}
		m.setDelivered(&d, src)
		m.origin, m.Err, m.features = f.origin, err, f.features
		if err != nil {
			m.Body, m.source = nil, nil
		}
		f.messages = append(f.messages, m)
	}
}

// addUnreadable adds each message of the frame with err as its error, because a claimed message must be settled even if
// it cannot be read.
func (f *frameCollector) addUnreadable(frame *wire.Frame, err error) {
	for i := range frame.Count {
		offset := frame.Offset + queue.Offset(i)
		m := &Received{ID: MessageID{Segment: frame.Segment, Offset: offset}, Created: frame.Created.Time(), Err: err, features: f.features}
		if frame.Claimed {
			m.Attempt, m.ClaimExpires = frame.Attempt, frame.ClaimExpires.Time()
			m.LastAttempt, m.RunAlone = frame.LastAttempt, frame.RunAlone
			m.Receipt = Receipt{Segment: frame.Segment, Claim: frame.Claim, Lo: offset, Hi: offset + 1}
		}
		f.messages = append(f.messages, m)
	}
}
