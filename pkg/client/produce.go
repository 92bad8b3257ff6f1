package client

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Message is one message to produce. Key and Body must not change until the message has its result.
type Message struct {
	// Key is the partition key, at most queue.MaxKeyBytes. Messages with the same key keep their order. If Key is
	// empty, the topic's partition_key rule applies; without such a rule the message may go to any segment.
	Key  []byte
	Body []byte
	// Headers are bounded by queue.MaxHeaders and queue.MaxHeadersBytes. "traceparent" and "tracestate" are added from
	// Options.Tracer, or else from the message whose handler's context is used to send this one. They are not added if
	// "traceparent" is set, if there is no room, or if a Guard or ProducerOptions.ID needs the message to be repeatable.
	Headers map[string]string
	// Delay is how long the message stays invisible, 0 to the topic's max_delay. Nil takes the topic's default. It is
	// rejected if the topic's default_ttl would end first. A topic with DelaysIgnored gives the warning "delay_ignored".
	Delay *time.Duration
	// DeliverAt, unless zero, is when the message becomes visible by the server's clock, at most the topic's max_delay
	// ahead. It excludes Delay, and a time in the past means now. A future time is rejected if the topic ignores delays,
	// or if the message would expire first. Such messages travel as JSON, in which a body takes a third more space.
	DeliverAt time.Time
	// TTL is the message's time to live from its creation, with millisecond precision, up to queue.MaxTTL. Zero takes
	// the topic's default.
	TTL time.Duration
	// DedupID, if set, suppresses later messages with the same DedupID for the topic's dedup_window. A topic without one
	// rejects the message. It is also the name of a delayed message, for GetNamed, ReplaceNamed and CancelNamed.
	DedupID string
	// Copy makes a Producer send the message with Guard.Copies. The methods of a Client take that from their Guard.
	Copy bool
}

// Result is the outcome of producing one message.
type Result struct {
	// ID is set if the message was appended to a segment, and Delayed if it is not visible yet. Both are zero if Err is
	// set.
	ID      MessageID
	Delayed DelayedID
	// Created is the commit time, and Visible is when the message becomes claimable. Expires is zero if the message
	// never expires.
	Created, Visible, Expires time.Time
	// Warnings are codes such as "delay_ignored". The slice is shared between results and must not be modified.
	Warnings []string
	// Err is the reason why the message failed: an *APIError, or the error with which a Producer stopped retrying.
	Err error
	// Duplicate reports that a message with the same DedupID was stored earlier. The id and the times are those of the
	// earlier message.
	Duplicate bool
}

// Guard makes a produce request safe to retry, and holds its conditions. Set either ProducerID and Sequence, which
// starts at 1 and increases with each request, or IdempotencyKey. A repeated request must have the same messages. The
// conditions Fence and ExpectedOffset do not by themselves make a request safe to retry.
type Guard struct {
	ProducerID     string
	Sequence       uint64
	IdempotencyKey string
	// Fence is the fencing token of the topic's exclusive writer (see Client.FenceTopic).
	Fence string
	// ExpectedOffset makes the request atomic and conditional: the messages are stored only if each listed segment is
	// open and has the given next offset. Otherwise the error is ErrOffsetMismatch, with APIError.Current set. It must
	// list every segment that the messages go to. Produce sends messages without a key to the listed segment with the
	// lowest id. The field is a pointer so that Guard is comparable.
	ExpectedOffset *Offsets
	// Copies says that the messages are copies of existing ones, as in an import. They keep their DedupID in a topic without a
	// dedup_window.
	Copies bool
}

// query returns the query parameters that all kinds of produce request share, or nil.
func (g Guard) query() url.Values {
	if !g.Copies {
		return nil
	}
	return url.Values{wire.QueryCopies: {"true"}}
}

func (g Guard) idempotent() bool { return g.ProducerID != "" || g.IdempotencyKey != "" }

func (g Guard) producer() *wire.Producer {
	if g.ProducerID == "" {
		return nil
	}
	return &wire.Producer{ID: g.ProducerID, Sequence: &g.Sequence}
}

// Produce sends messages in one request and returns a result for each, in order. A rejected message does not affect the
// others; the returned error applies to the whole request. Without a guard, a request whose response is lost is not
// retried, and the error is of KindOutcomeUnknown. Use a Producer for a stream of messages.
//
// If a proxy refuses the request with status 413, the messages are sent in several smaller requests, unless the guard
// has an ExpectedOffset. Once one of those has succeeded, errors are reported in the results.
func (c *Client) Produce(ctx context.Context, topic string, messages []Message, guard Guard) ([]Result, error) {
	if c.tracing(ctx) {
		return c.produceTraced(ctx, topic, messages, guard)
	}
	return c.produce(ctx, topic, messages, guard)
}

func (c *Client) produce(ctx context.Context, topic string, messages []Message, guard Guard) ([]Result, error) {
	if guard.ExpectedOffset != nil {
		return c.produceIf(ctx, topic, messages, guard)
	}
	results, err := c.produceOnce(ctx, topic, messages, guard)
	if isRefusedAsTooLarge(err) && len(messages) > 1 {
		return c.produceInParts(ctx, topic, messages, guard, err)
	}
	return results, err
}

// produceOnce sends the messages in one request. That is a batch, unless a message has a DeliverAt, which a batch cannot hold.
func (c *Client) produceOnce(ctx context.Context, topic string, messages []Message, guard Guard) ([]Result, error) {
	if slices.ContainsFunc(messages, func(m Message) bool { return !m.DeliverAt.IsZero() }) {
		return c.produceTimed(ctx, topic, messages, guard)
	}
	b := c.batchBuffer()
	defer c.recycle(b)
	var results []Result // nil while no message has been rejected
	nonce, slot := c.batchIdentity(topic, guard)
	for i := range messages {
		rec, err := recordOf(&messages[i], slot)
		if err == nil {
			err = b.encoder.Add(&rec)
		}
		if err != nil {
			if results == nil {
				results = make([]Result, len(messages))
			}
			results[i].Err = err
			continue
		}
		b.added = append(b.added, i)
	}
	if len(b.added) == 0 && len(messages) > 0 {
		return results, nil
	}
	records, err := c.encodeAndSend(ctx, topic, b, nonce, guard)
	if err != nil {
		return nil, err
	}
	if results == nil {
		if slices.IsSorted(b.encoder.Order()) {
			return records, nil
		}
		results = make([]Result, len(messages))
	}
	for pos, n := range b.encoder.Order() {
		results[b.added[n]] = records[pos]
	}
	return results, nil
}

// encodeAndSend sends the records of b as one batch. Results are in the order of the batch.
func (c *Client) encodeAndSend(ctx context.Context, topic string, b *batchBuffer, nonce [batch.NonceSize]byte, guard Guard) ([]Result, error) {
	if size := b.encoder.SizeBound(); size > c.maxBody {
		return nil, queue.TooLarge("messages", c.maxBody, size)
	}
	var err error
	if b.data, err = b.encoder.Finish(b.data[:0], nonce); err != nil {
		return nil, err
	}
	if err := c.batchLimit.check(len(b.data)); err != nil && len(b.added) > 1 {
		return nil, err
	}
	r := batchRequest(topic, b.data, guard)
	results, err := c.sendBatch(ctx, topic, r)
	c.batchLimit.observe(len(b.data), err)
	// A transport may still read the body after it has returned. The exception is net/http's after a successful response,
	// for which the server needed the whole body.
	if err != nil || r.sends > 1 || c.ownTransport == nil {
		b.data = nil
	}
	return results, err
}

// batchIdentity returns a batch's nonce and the slot for its records without a key. Without a guard they are random.
// With a guard they are derived from it, because the server recognizes a repeated request by its bytes.
func (c *Client) batchIdentity(topic string, guard Guard) (nonce [batch.NonceSize]byte, slot queue.Slot) {
	if !guard.idempotent() {
		return c.ids.Nonce(), c.jitter.slot(queue.Ring())
	}
	sum := sha256.Sum256(fmt.Appendf(nil, "%q %q %d %q", topic, guard.ProducerID, guard.Sequence, guard.IdempotencyKey))
	copy(nonce[:], sum[:])
	return nonce, queue.Slot(binary.LittleEndian.Uint16(sum[batch.NonceSize:]))
}

// recordOf converts a message to a batch record. slot is used if the message has no key.
func recordOf(m *Message, slot queue.Slot) (batch.Record, error) {
	rec := batch.Record{Slot: slot, Key: m.Key, Body: m.Body, TTL: m.TTL}
	if len(m.Headers) > 0 {
		var err error
		if rec.Headers, err = batch.MakeHeaders(m.Headers); err != nil {
			return batch.Record{}, err
		}
	}
	if len(m.Key) > 0 {
		rec.Slot = queue.SlotOf(m.Key)
	}
	if m.Delay != nil {
		rec.Delay, rec.HasDelay = *m.Delay, true
	}
	if m.DedupID != "" {
		rec.DedupID = []byte(m.DedupID)
	}
	return rec, nil
}

// ProduceBatch sends one batch that was encoded by pkg/batch, at most Options.MaxRequestBytes long. Results are
// in the order of the batch's records; batch.Encoder.Order maps them to the messages. Otherwise it is like
// Produce, except that it never splits the batch.
func (c *Client) ProduceBatch(ctx context.Context, topic string, encoded []byte, guard Guard) ([]Result, error) {
	if int64(len(encoded)) > c.maxBody {
		return nil, queue.TooLarge("body", c.maxBody, int64(len(encoded)))
	}
	return c.produceBatch(ctx, topic, encoded, guard, 0)
}

// produceBatch sends an encoded batch. attempts overrides RetryPolicy.Attempts unless it is 0.
func (c *Client) produceBatch(ctx context.Context, topic string, encoded []byte, guard Guard, attempts int) ([]Result, error) {
	r := batchRequest(topic, encoded, guard)
	r.attempts = attempts
	return c.sendBatch(ctx, topic, r)
}

func batchRequest(topic string, encoded []byte, guard Guard) *request {
	r := &request{
		op: opProduce, method: http.MethodPost, path: topicPath(topic, "messages"), body: encoded, mediaType: wire.MediaTypeBatch,
		guard: guard, idempotent: guard.idempotent(), query: guard.query(),
	}
	if guard.ExpectedOffset != nil {
		r.query = url.Values{wire.QueryExpectedOffset: {guard.ExpectedOffset.String()}}
		maps.Copy(r.query, guard.query())
	}
	return r
}

// sendBatch sends the request of batchRequest, and returns a result for each record.
func (c *Client) sendBatch(ctx context.Context, topic string, r *request) ([]Result, error) {
	h, err := batch.ParseHeader(r.body)
	if err != nil {
		return nil, err
	}
	var response wire.RunsAnswer
	r.out = &response
	if err := c.onProduce(ctx, topic, r); err != nil {
		return nil, err
	}
	out := make([]Result, h.Records)
	return out, expand(r.op, response.Runs, out)
}

// onProduce sends a produce request, and reports the warnings of its results.
func (c *Client) onProduce(ctx context.Context, topic string, r *request) error {
	if _, err := c.doOnTopic(ctx, topic, r); err != nil {
		return err
	}
	c.reportWarnings(ctx, topic, r.out)
	return nil
}

// expand converts the runs of a response to one result per record. The runs must cover every record exactly once.
func expand(op string, runs []wire.Run, out []Result) error {
	covered := 0
	for i := range runs {
		r := &runs[i]
		if r.First < 0 || r.Count < 1 || r.First > len(out) || r.Count > len(out)-r.First {
			return malformed(op, fmt.Errorf("results for records %d to %d of %d", r.First, r.First+r.Count-1, len(out)))
		}
		if err := expandRun(op, r, out[r.First:r.First+r.Count]); err != nil {
			return malformed(op, err)
		}
		covered += r.Count
	}
	if covered != len(out) {
		return malformed(op, errCount(covered, len(out)))
	}
	return nil
}

func expandRun(op string, r *wire.Run, out []Result) error {
	first := Result{
		Created: r.CreatedAt.Millis().Time(), Visible: r.VisibleAt.Millis().Time(),
		Expires: r.ExpiresAt.Millis().Time(), Warnings: r.Warnings, Duplicate: r.Duplicate, Err: apiError(op, r.Error),
	}
	switch {
	case first.Err != nil:
	case r.DelayedID != "":
		id, err := queue.ParseDelayedID(r.DelayedID)
		if err != nil {
			return err
		}
		first.Delayed = id
	case !queue.ValidID(string(r.Segment)):
		return errors.New("a result without id and error")
	default:
		first.ID = MessageID{Segment: r.Segment, Offset: r.Offset}
	}
	for i := range out {
		out[i] = first
		switch {
		case first.Err != nil:
		case r.DelayedID != "":
			out[i].Delayed.Index += uint32(i)
		default:
			out[i].ID.Offset += queue.Offset(i)
		}
	}
	return nil
}

// resultOf converts one result of a JSON produce response.
func resultOf(op string, in *wire.ProduceResult) (Result, error) {
	r := wire.Run{
		DelayedID: in.DelayedID, CreatedAt: in.CreatedAt, VisibleAt: in.VisibleAt, ExpiresAt: in.ExpiresAt, Warnings: in.Warnings, Error: in.Error,
		Duplicate: in.Duplicate,
	}
	if in.ID != "" {
		id, err := queue.ParseMessageID(in.ID)
		if err != nil {
			return Result{}, malformed(op, err)
		}
		r.Segment, r.Offset = id.Segment, id.Offset
	}
	var out [1]Result
	if err := expandRun(op, &r, out[:]); err != nil {
		return Result{}, malformed(op, err)
	}
	return out[0], nil
}

// expected returns the expected offsets, or nil if the request is unconditional. A condition that names no segment is
// passed on, for the server to reject.
func (g Guard) expected() Offsets {
	switch {
	case g.ExpectedOffset == nil:
		return nil
	case *g.ExpectedOffset == nil:
		return Offsets{}
	}
	return *g.ExpectedOffset
}
