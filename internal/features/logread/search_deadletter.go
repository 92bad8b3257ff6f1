package logread

import (
	"bytes"
	"context"

	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/features/framing"
	"github.com/spillway-mq/spillway/internal/lib/sqsid"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// serialReadCost is how many of maxSearchReads a body counts for if it was not prefetched with its index. Such bodies are
// read one after another, so this bounds the duration of a request.
const serialReadCost = 16

// DeadLetterHasText reports whether text is a dead letter's ID, source ID, job ID or SQS MessageId, or occurs in its reason,
// its stack trace, its key or the first wire.MaxBodyBytes of its body, ignoring case. msg is a run of one message. Listings
// and redrives both use it, so they select the same messages.
//
// IDs must match whole: they are random, so a short text would otherwise select unrelated messages.
func (s *Service) DeadLetterHasText(ctx context.Context, msg logview.Run, key []byte, text string) (bool, error) {
	labels := batch.Headers(msg.Loc.Ref.Headers)
	reason, _ := labels.Get(queue.HeaderDeadReason)
	trace, _ := labels.Get(queue.HeaderDeadStackTrace)
	sourceID, _ := labels.Get(queue.HeaderDeadSourceID)
	jobID, _ := labels.Get(queue.HeaderJobID)
	id := queue.MessageID{Segment: msg.Segment, Offset: msg.Lo}
	lower := bytes.ToLower([]byte(text))
	contains := func(data []byte) bool { return bytes.Contains(bytes.ToLower(data), lower) }
	if text == id.String() || text == sourceID || text == jobID || contains([]byte(reason)) || contains([]byte(trace)) || contains(key) {
		return true, nil
	}
	// The body is dropped at once, whereas reserved memory would be held until the response has been sent.
	bodies, err := s.fetchCandidates(logview.WithReserve(ctx, nil), []candidate{{Run: msg}}, bodyForm{prefix: new(wire.MaxBodyBytes)})
	d, readable := bodies[id]
	return readable && (contains(d.Prefixes[0].Data) || hasSQSMessageID(&d, lower)), err
}

// hasSQSMessageID reports whether text, which is in lower case, is the SQS MessageId of a delivery's only message.
func hasSQSMessageID(d *logview.Delivery, text []byte) bool {
	if !sqsid.Resembles(string(text)) {
		return false
	}
	var id []byte
	// The delivery has an index but no whole bodies, like one by reference.
	frame := framing.FromDelivery(d)
	frame.Payload = d.Index
	frame.Reference = &wire.FrameReference{Len: d.Ref.Len}
	for m, err := range frame.Messages() {
		if err == nil {
			mark, _ := m.Headers.Get(sqsid.HeaderDelayed)
			source, _ := m.Headers.Get(queue.HeaderDeadSourceID)
			id = sqsid.Append(nil, m.ID, m.Created, mark, source)
		}
	}
	return bytes.Equal(id, text)
}

// requireDeadLetterText restricts the search to the messages that DeadLetterHasText accepts.
func (q *searcher) requireDeadLetterText(ctx context.Context, text string) {
	q.accept = func(msg logview.Run, key []byte) (found bool) {
		q.readsLeft -= int(min(msg.Bytes, wire.MaxBodyBytes) / indexBytesPerRead)
		if ref := msg.Loc.Ref; ref.Kind != record.RefBatch || q.s.Log.NeedsRangeReads(ref) {
			q.readsLeft -= serialReadCost
		}
		found, q.acceptErr = q.s.DeadLetterHasText(ctx, msg, key, text)
		q.stopped = q.acceptErr != nil || q.readsLeft <= 0
		return found
	}
}
