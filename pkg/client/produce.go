package client

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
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
	// Key is the partition key, at most queue.MaxKeyBytes; messages of one key keep their order.
	// Without it the topic's partition_key rule decides, and without that any segment will do.
	Key  []byte
	Body []byte
	// Headers are bounded by queue.MaxHeaders and queue.MaxHeadersBytes.
	Headers map[string]string
	// Delay is the message's own delay, 0 to the topic's max_delay; nil takes the topic's default.
	// A topic without default delay ignores it unless its config allows delays: then the result has the warning delay_ignored.
	Delay *time.Duration
	// TTL is the message's life from its creation, to milliseconds, up to queue.MaxTTL; 0 takes the
	// topic's default.
	TTL time.Duration
	// DedupID keeps out later messages with the same one, for the topic's dedup_window.
	DedupID string
}

// Result is what became of one message.
type Result struct {
	// ID names the message if it is in a segment; Delayed if it waits for its visible time. Both
	// are zero if Err is set.
	ID      MessageID
	Delayed DelayedID
	// Created is the commit time, Visible when the message becomes claimable; Expires is zero if it
	// never does.
	Created, Visible, Expires time.Time
	// Warnings are words such as "delay_ignored". They are shared and must not be changed.
	Warnings []string
	// Err says why the message was refused: an *APIError, or what a Producer gave up with.
	Err error
	// Duplicate: a message with the same DedupID was stored before. The id and the times are that one's.
	Duplicate bool
}

// Guard makes a produce call safe to repeat: either a producer id with a sequence, which starts at 1 and grows
// with each call, or an Idempotency-Key. A repeated call must have the same messages. It also has the call's conditions,
// which alone do not make it safe to repeat.
type Guard struct {
	ProducerID     string
	Sequence       uint64
	IdempotencyKey string
	// Fence is the token of the topic's exclusive writer (Client.FenceTopic).
	Fence string
	// ExpectedOffset stores all messages or none, and only if each of these segments is open and has that next offset; otherwise
	// the error is ErrOffsetMismatch, with APIError.Current. It names all segments that the messages go to. Produce sends those
	// without a key to the first by id. It is a pointer so that guards can be compared.
	ExpectedOffset *Offsets
}

func (g Guard) set() bool { return g.ProducerID != "" || g.IdempotencyKey != "" }

func (g Guard) producer() *wire.Producer {
	if g.ProducerID == "" {
		return nil
	}
	return &wire.Producer{ID: g.ProducerID, Sequence: &g.Sequence}
}

// Produce sends messages in one call and returns a result for each, in order: a refused message does not affect
// the others. The error is about the whole call. Without a guard, a call whose answer is lost is not retried,
// and the error is of KindOutcomeUnknown. Use a Producer for a stream of messages.
func (c *Client) Produce(ctx context.Context, topic string, messages []Message, guard Guard) ([]Result, error) {
	if guard.ExpectedOffset != nil {
		return c.produceIf(ctx, topic, messages, guard)
	}
	enc := batch.NewEncoder(batch.Options{})
	results := make([]Result, len(messages))
	added := make([]int, 0, len(messages))
	nonce, slot := c.identity(topic, guard)
	for i := range messages {
		rec, err := recordOf(&messages[i], slot)
		if err == nil {
			err = enc.Add(&rec)
		}
		if err != nil {
			results[i].Err = err
			continue
		}
		added = append(added, i)
	}
	if len(added) == 0 && len(messages) > 0 {
		return results, nil
	}
	if enc.SizeBound() > c.maxBody {
		return nil, queue.TooLarge("messages", c.maxBody, enc.SizeBound())
	}
	data, err := enc.Finish(nil, nonce)
	if err != nil {
		return nil, err
	}
	records, err := c.ProduceBatch(ctx, topic, data, guard)
	if err != nil {
		return nil, err
	}
	for pos, n := range enc.Order() {
		results[added[n]] = records[pos]
	}
	return results, nil
}

// identity gives a batch's nonce and the slot of its records without a key: random ones, or, under a
// guard, the same for the same call, because a repetition is known by its bytes.
func (c *Client) identity(topic string, guard Guard) (nonce [batch.NonceSize]byte, slot queue.Slot) {
	if !guard.set() {
		return c.ids.Nonce(), c.jitter.slot(queue.Ring())
	}
	sum := sha256.Sum256(fmt.Appendf(nil, "%q %q %d %q", topic, guard.ProducerID, guard.Sequence, guard.IdempotencyKey))
	copy(nonce[:], sum[:])
	return nonce, queue.Slot(binary.LittleEndian.Uint16(sum[batch.NonceSize:]))
}

// recordOf gives a message the form of the batch format; slot is for one without a key.
func recordOf(m *Message, slot queue.Slot) (batch.Record, error) {
	headers, err := batch.MakeHeaders(m.Headers)
	if err != nil {
		return batch.Record{}, err
	}
	rec := batch.Record{Slot: slot, Key: m.Key, Headers: headers, Body: m.Body, TTL: m.TTL}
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
// Produce.
func (c *Client) ProduceBatch(ctx context.Context, topic string, encoded []byte, guard Guard) ([]Result, error) {
	if int64(len(encoded)) > c.maxBody {
		return nil, queue.TooLarge("body", c.maxBody, int64(len(encoded)))
	}
	return c.produceBatch(ctx, topic, encoded, guard, 0)
}

// produceBatch sends an encoded batch. attempts is as in call.
func (c *Client) produceBatch(ctx context.Context, topic string, encoded []byte, guard Guard, attempts int) ([]Result, error) {
	h, err := batch.ParseHeader(encoded)
	if err != nil {
		return nil, err
	}
	var answer wire.RunsAnswer
	call := &call{
		op: opProduce, method: http.MethodPost, path: topicPath(topic, "messages"), body: encoded, mediaType: wire.MediaTypeBatch,
		out: &answer, guard: guard, repeatable: guard.set(), attempts: attempts,
	}
	if guard.ExpectedOffset != nil {
		call.query = url.Values{wire.QueryExpectedOffset: {guard.ExpectedOffset.String()}}
	}
	if err := c.onProduce(ctx, topic, call); err != nil {
		return nil, err
	}
	out := make([]Result, h.Records)
	return out, expand(call.op, answer.Runs, out)
}

// onProduce makes a call that may be repeated only under a guard.
func (c *Client) onProduce(ctx context.Context, topic string, call *call) error {
	if err := queue.ValidateTopicName("topic", topic); err != nil {
		return err
	}
	if _, err := c.do(ctx, call); err != nil {
		return err
	}
	var ignored bool
	switch out := call.out.(type) {
	case *wire.RunsAnswer:
		ignored = slices.ContainsFunc(out.Runs, func(r wire.Run) bool { return slices.Contains(r.Warnings, delayIgnored) })
	case *wire.ProduceAnswer:
		ignored = slices.ContainsFunc(out.Results, func(r wire.ProduceResult) bool { return slices.Contains(r.Warnings, delayIgnored) })
	}
	if !ignored {
		return nil
	}
	if _, told := c.ignoring.LoadOrStore(topic, true); !told {
		c.logger.WarnContext(ctx, `the topic ignored the delay of messages; its config allows delays with "delays": "allowed"`, "topic", topic)
	}
	return nil
}

// delayIgnored is the warning of a message whose delay did not count.
const delayIgnored = "delay_ignored"

// expand gives each record its result. Runs must cover every record once.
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

// resultOf gives the result of a message that went by reference.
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
