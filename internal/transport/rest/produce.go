package rest

import (
	"bytes"
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"time"

	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// produce handles a request with JSON messages, or passes an encoded batch on to produceBatch.
func (s *server) produce(c *requestContext) error {
	media, err := mediaType(c.Request)
	if err != nil {
		return err
	}
	buf, err := s.readSend(c)
	if err != nil {
		return err
	}
	defer s.bodies.put(buf)
	copies, err := c.query.flag(wire.QueryCopies)
	if err != nil {
		return err
	}
	if media == wire.MediaTypeBatch {
		return s.produceBatch(c, buf, copies)
	}
	var in wire.ProduceRequest
	if err := decodeJSON(c.Request, buf.Bytes(), &in, s.json.DecodeShared); err != nil {
		return err
	}
	if err := validateCount("messages", len(in.Messages), queue.MaxBatchRecords); err != nil {
		return err
	}
	if err := validateJSONConditions(c, in.ExpectedOffset); err != nil {
		return err
	}
	req := produce.Request{Topic: c.topic, Fence: in.Fence, ExpectedOffset: in.ExpectedOffset, Copies: copies}
	if req.Idempotency, err = jsonIdempotency(c.Request, in.Producer, buf.Bytes()); err != nil {
		return err
	}
	req.Messages, req.Errors = convertEntries(in.Messages, convertMessage)
	if err := firstEntryError("messages", req.Errors); err != nil && in.ExpectedOffset != nil {
		return err
	}
	result, err := s.sys.Produce.Produce(c.Context(), req)
	if err != nil {
		return err
	}
	s.recordProduceResult(c.w, result)
	return s.sendResults(c.w, result, "messages", len(in.Messages))
}

// produceBatch handles an encoded batch, which is stored as it is.
func (s *server) produceBatch(c *requestContext, body *bytes.Buffer, copies bool) error {
	producer, err := headerProducer(c.Request)
	if err != nil {
		return err
	}
	idempotency, err := idempotencyOf(c.Request, producer, body.Bytes())
	if err != nil {
		return withHeaderNames(err)
	}
	req := produce.BatchRequest{Topic: c.topic, Data: body.Bytes(), Idempotency: idempotency, Copies: copies}
	if req.Fence, req.ExpectedOffset, err = batchConditions(c); err != nil {
		return err
	}
	result, err := s.sys.Produce.ProduceBatch(c.Context(), req)
	if err != nil {
		return withHeaderNames(err)
	}
	s.recordProduceResult(c.w, result)
	return s.sendRuns(c.w, result.Runs)
}

// sendRuns responds with a wire.RunsAnswer.
func (s *server) sendRuns(w http.ResponseWriter, runs []produce.Run) error {
	response := wire.RunsAnswer{Runs: make([]wire.Run, len(runs))}
	for i, run := range runs {
		run.Err = withHeaderNames(run.Err)
		response.Runs[i] = runOf(&run)
	}
	return s.writeJSON(w, http.StatusOK, response)
}

// withHeaderNames replaces the JSON field names in an error with the headers that a batch request uses instead.
func withHeaderNames(err error) error {
	if err == nil {
		return nil
	}
	err = renameField(err, "fence", wire.HeaderFence)
	return renameField(renameField(err, "producer.id", wire.HeaderProducerID), "producer.sequence", wire.HeaderProducerSequence)
}

// headerProducer reads the producer of a batch request from its headers. It returns nil if there is none.
func headerProducer(r *http.Request) (*wire.Producer, error) {
	id, sequence := r.Header.Values(wire.HeaderProducerID), r.Header.Values(wire.HeaderProducerSequence)
	switch {
	case len(id) == 0 && len(sequence) == 0:
		return nil, nil
	case len(id) != 1:
		return nil, queue.Invalid(wire.HeaderProducerID, nil, "must be given once, together with %s", wire.HeaderProducerSequence)
	case len(sequence) != 1:
		return nil, queue.Invalid(wire.HeaderProducerSequence, nil, "must be given once, together with %s", wire.HeaderProducerID)
	}
	n, err := parseInteger(wire.HeaderProducerSequence, sequence[0], 1, uint64(queue.MaxOffset))
	return &wire.Producer{ID: id[0], Sequence: &n}, err
}

// jsonIdempotency is idempotencyOf for a JSON body, which contains the producer. It rejects the producer headers of
// batch requests, because ignoring them would make retries produce duplicates.
func jsonIdempotency(r *http.Request, p *wire.Producer, body []byte) (produce.Idempotency, error) {
	for _, name := range []string{wire.HeaderProducerID, wire.HeaderProducerSequence} {
		if len(r.Header.Values(name)) > 0 {
			return produce.Idempotency{}, queue.Invalid(name, nil, "is for encoded batches only; a JSON body has a producer object")
		}
	}
	return idempotencyOf(r, p, body)
}

// idempotencyOf validates the producer or Idempotency-Key that makes a request safe to retry.
func idempotencyOf(r *http.Request, p *wire.Producer, body []byte) (produce.Idempotency, error) {
	var idempotency produce.Idempotency
	keys := r.Header.Values(wire.HeaderIdempotencyKey)
	if p != nil {
		if err := queue.ValidateToken("producer.id", p.ID, queue.MaxProducerIDBytes); err != nil {
			return idempotency, err
		}
		sequence := deref(p.Sequence)
		if err := queue.Whole("producer.sequence", sequence, 1, uint64(queue.MaxOffset)); err != nil {
			return idempotency, err
		}
		idempotency.ProducerID, idempotency.Sequence = p.ID, sequence
	}
	if len(keys) == 0 {
		return idempotency, nil
	}
	if len(keys) > 1 {
		return idempotency, queue.Invalid(wire.HeaderIdempotencyKey, nil, "is given more than once")
	}
	if p != nil {
		return idempotency, queue.Invalid(wire.HeaderIdempotencyKey, nil, "cannot be combined with a producer's sequence")
	}
	if err := queue.ValidateToken(wire.HeaderIdempotencyKey, keys[0], queue.MaxIdempotencyKeyBytes); err != nil {
		return idempotency, err
	}
	sum := sha256.Sum256(body)
	idempotency.IdempotencyKey, idempotency.BodyHash = keys[0], hex.EncodeToString(sum[:])
	return idempotency, nil
}

// convertEntries converts the entries of a request. errs holds the errors of invalid entries by index, and is nil if
// all are valid.
func convertEntries[In, Out any](in []In, convert func(*In, *Out) error) (out []Out, errs []error) {
	out = make([]Out, len(in))
	for i := range in {
		if err := convert(&in[i], &out[i]); err != nil {
			if errs == nil {
				errs = make([]error, len(in))
			}
			errs[i] = err
		}
	}
	return out, errs
}

func validateCount(field string, n, limit int) error {
	switch {
	case n == 0:
		return queue.Invalid(field, 1, "must have at least one entry")
	case n > limit:
		return queue.Invalid(field, limit, "has %d entries, more than %d", n, limit)
	}
	return nil
}

// convertMessage converts one message. Field names in errors are relative to the message.
func convertMessage(in *wire.MessageIn, out *produce.Message) error {
	var err error
	if out.Key, err = keyOf(in.Key, in.KeyBase64); err != nil {
		return err
	}
	if out.Body, err = bodyOf(in.Body, in.BodyBase64); err != nil {
		return err
	}
	out.Headers, out.DedupID = in.Headers, in.DedupID
	if out.Delay, out.HasDelay, out.TTL, err = timesOf(in.Delay, in.TTL); err != nil {
		return err
	}
	if out.DeliverAt, err = deliverAtOf(in.DeliverAt, out.HasDelay); err != nil {
		return err
	}
	return queue.ValidateHeaders("headers", in.Headers)
}

// deliverAtOf converts a message's deliver_at. It returns 0 if there is none.
func deliverAtOf(text *string, hasDelay bool) (queue.Millis, error) {
	const field = "deliver_at"
	switch {
	case text == nil:
		return 0, nil
	case hasDelay:
		return 0, queue.Invalid(field, nil, "cannot be combined with delay")
	}
	t, err := time.Parse(time.RFC3339Nano, *text)
	if err == nil {
		// Round up, so that the message is never early. 0 would mean that there is no such time.
		return max(queue.MillisOf(t.Add(time.Millisecond-1)), 1), nil
	}
	if _, err := time.Parse(time.RFC3339Nano, *text+"Z"); err == nil {
		return 0, queue.Invalid(field, nil, "has no time zone; append Z for UTC, or an offset such as +01:00")
	}
	return 0, queue.Invalid(field, nil, "must be a time in RFC 3339, as in 2026-01-31T12:00:00Z")
}

// timesOf converts a message's delay and ttl. A ttl of 0 is rejected as ambiguous.
func timesOf(delay, ttl *float64) (d time.Duration, has bool, t time.Duration, err error) {
	dp, err := seconds("delay", delay, 0, queue.MaxMaxDelay)
	if err != nil {
		return 0, false, 0, err
	}
	tp, err := seconds("ttl", ttl, time.Millisecond, queue.MaxTTL)
	return deref(dp), dp != nil, deref(tp), err
}

// strictBase64 accepts only the canonical encoding, apart from line breaks.
var strictBase64 = base64.StdEncoding.Strict()

func keyOf(key, key64 string) ([]byte, error) {
	out := []byte(key)
	switch {
	case key != "" && key64 != "":
		return nil, queue.Invalid("key_base64", nil, "cannot be combined with key")
	case key64 != "":
		var err error
		if out, err = strictBase64.DecodeString(key64); err != nil {
			return nil, queue.Invalid("key_base64", nil, "is not base64 (RFC 4648, padded)")
		}
	}
	if len(out) > queue.MaxKeyBytes {
		return nil, queue.Invalid("key", queue.MaxKeyBytes, "is longer than %d bytes", queue.MaxKeyBytes)
	}
	return out, nil
}

func bodyOf(body, body64 wire.Text) ([]byte, error) {
	switch {
	case body != nil && body64 != nil:
		return nil, queue.Invalid("body_base64", nil, "cannot be combined with body")
	case body64 != nil:
		out := make([]byte, strictBase64.DecodedLen(len(body64)))
		n, err := strictBase64.Decode(out, body64)
		if err != nil {
			return nil, queue.Invalid("body_base64", nil, "is not base64 (RFC 4648, padded)")
		}
		body = out[:n]
	}
	if len(body) > queue.MaxInlineMessageBytes {
		return nil, queue.TooLarge("body", queue.MaxInlineMessageBytes, int64(len(body)))
	}
	return body, nil
}

// resultRef locates the result of a message: it is message k of run.
type resultRef struct {
	run *produce.Run
	k   int
}

// locateResults finds the result of each message. want is the number of messages, or 0 to take that number from the
// result.
func locateResults(result produce.Result, want int) ([]resultRef, error) {
	total := 0
	for i := range result.Runs {
		total += result.Runs[i].Count
	}
	if want == 0 {
		want = total
	}
	out := make([]resultRef, want)
	covered := 0
	for i := range result.Runs {
		run := &result.Runs[i]
		if run.First < 0 || run.Count < 0 || run.First > want-run.Count {
			return nil, incompleteResultError()
		}
		for k := range run.Count {
			if ref := &out[run.First+k]; ref.run == nil {
				*ref = resultRef{run, k}
				covered++
			}
		}
	}
	if covered != want || total != want {
		return nil, incompleteResultError()
	}
	return out, nil
}

// sendResults responds with a wire.ProduceAnswer.
func (s *server) sendResults(w http.ResponseWriter, result produce.Result, list string, want int) error {
	refs, err := locateResults(result, want)
	if err != nil {
		return err
	}
	buf := s.buffer()
	defer s.recycle(buf)
	buf.Grow(len(refs) * resultSizeHint)
	buf.WriteString(`{"results":[`)
	for i, ref := range refs {
		if i > 0 {
			buf.WriteByte(',')
		}
		if isPlainRun(ref.run) {
			buf.Write(appendResult(buf.AvailableBuffer(), ref.run, ref.k))
			continue
		}
		if err := encodeJSON(buf, resultOf(ref.run, list, ref.k)); err != nil {
			return err
		}
		buf.Truncate(buf.Len() - 1) // the encoder's newline
	}
	buf.WriteString("]}\n")
	_ = writeBody(w, http.StatusOK, wire.MediaTypeJSON, buf) // fails only if the client has disconnected
	return nil
}

// resultSizeHint is the approximate size of a result in JSON.
const resultSizeHint = 128

func incompleteResultError() error {
	return &queue.Error{Op: "send produce results", Kind: queue.KindInternal, Message: "the results do not cover the messages of the request"}
}

// resultOf returns the result of message k of a run.
func resultOf(run *produce.Run, list string, k int) wire.ProduceResult {
	if run.Err != nil {
		return wire.ProduceResult{Error: wire.ErrorOf(trimEntryPrefix(run.Err, list))}
	}
	out := wire.ProduceResult{
		CreatedAt: wire.Time(run.Created), VisibleAt: wire.Time(run.Visible), ExpiresAt: wire.Time(run.Expires),
		Warnings: warningsOf(run.Warnings), Duplicate: run.Duplicate,
	}
	if run.Delayed != nil {
		id := *run.Delayed
		id.Index += uint32(k)
		out.DelayedID = id.String()
		return out
	}
	id := run.ID
	id.Offset += queue.Offset(k)
	out.ID = id.String()
	return out
}

func runOf(run *produce.Run) wire.Run {
	out := wire.Run{First: run.First, Count: run.Count}
	if run.Err != nil {
		out.Error = wire.ErrorOf(run.Err)
		return out
	}
	out.CreatedAt, out.VisibleAt, out.ExpiresAt = wire.Time(run.Created), wire.Time(run.Visible), wire.Time(run.Expires)
	out.Warnings, out.Duplicate = warningsOf(run.Warnings), run.Duplicate
	if run.Delayed != nil {
		out.DelayedID = run.Delayed.String()
		return out
	}
	out.Segment, out.Offset = run.ID.Segment, run.ID.Offset
	return out
}

func warningsOf(list []produce.Warning) []string {
	var out []string
	for _, w := range list {
		out = append(out, string(w))
	}
	return out
}

func (s *server) submitReferences(c *requestContext) error {
	buf, err := s.readSend(c)
	if err != nil {
		return err
	}
	defer s.bodies.put(buf)
	var in wire.ReferencesRequest
	if err := decodeJSON(c.Request, buf.Bytes(), &in, s.json.Decode); err != nil {
		return err
	}
	if err := validateCount("references", len(in.References), queue.MaxReferences); err != nil {
		return err
	}
	if err := validateJSONConditions(c, in.ExpectedOffset); err != nil {
		return err
	}
	req := produce.ReferencesRequest{Topic: c.topic, Fence: in.Fence, ExpectedOffset: in.ExpectedOffset}
	if req.Copies, err = c.query.flag(wire.QueryCopies); err != nil {
		return err
	}
	if req.Idempotency, err = jsonIdempotency(c.Request, in.Producer, buf.Bytes()); err != nil {
		return err
	}
	req.References, req.Errors = convertEntries(in.References, convertReference)
	if err := firstEntryError("references", req.Errors); err != nil && in.ExpectedOffset != nil {
		return err
	}
	result, err := s.sys.Produce.References(c.Context(), req)
	if err != nil {
		return err
	}
	s.recordProduceResult(c.w, result)
	return s.sendResults(c.w, result, "references", 0)
}

// convertReference converts one reference. Field names in errors are relative to the reference.
func convertReference(in *wire.ReferenceIn, out *produce.Reference) error {
	if err := blob.ValidateKey("object", in.Object); err != nil {
		return err
	}
	out.Object = in.Object
	var err error
	if out.Expected, err = expectedOf(in.Size, in.Checksum); err != nil {
		return err
	}
	if in.Checksum != "" && in.Size == nil {
		return queue.Invalid("size", nil, "is required with a checksum")
	}
	out.Checked, out.KeyDerived = in.Size != nil, in.KeyDerived
	switch in.Format {
	case wire.FormatBatch:
		out.Batch = true
		if in.Key != "" || in.KeyBase64 != "" || len(in.Headers) > 0 || in.Delay != nil || in.DeliverAt != nil || in.TTL != nil || in.DedupID != "" {
			return queue.Invalid("format", nil, "key, headers, delay, deliver_at, ttl and dedup_id cannot be set for a batch: its records have their own")
		}
		return nil
	case wire.FormatPayload:
	default:
		return queue.Invalid("format", nil, `must be "payload" or "batch"`)
	}
	return convertUploadMessage(&wire.UploadMessage{
		Key: in.Key, KeyBase64: in.KeyBase64, Headers: in.Headers, Delay: in.Delay, DeliverAt: in.DeliverAt, TTL: in.TTL, DedupID: in.DedupID,
		KeyDerived: in.KeyDerived,
	}, out)
}

// convertUploadMessage converts the fields that describe the message of an uploaded body.
func convertUploadMessage(in *wire.UploadMessage, out *produce.Reference) (err error) {
	out.KeyDerived = in.KeyDerived
	if out.Key, err = keyOf(in.Key, in.KeyBase64); err != nil {
		return err
	}
	out.Headers, out.DedupID = in.Headers, in.DedupID
	if out.Delay, out.HasDelay, out.TTL, err = timesOf(in.Delay, in.TTL); err != nil {
		return err
	}
	if out.DeliverAt, err = deliverAtOf(in.DeliverAt, out.HasDelay); err != nil {
		return err
	}
	return queue.ValidateHeaders("headers", in.Headers)
}

// batchConditions reads the fencing token and expected offsets of a batch request, which the batch format cannot carry.
func batchConditions(c *requestContext) (fence string, expected wire.Offsets, err error) {
	if tokens := c.Header.Values(wire.HeaderFence); len(tokens) > 0 {
		if fence, err = url.PathUnescape(tokens[0]); err != nil || len(tokens) > 1 {
			return "", nil, queue.Invalid(wire.HeaderFence, nil, "must be given once, percent-encoded")
		}
	}
	if c.query.has(wire.QueryExpectedOffset) {
		expected, err = wire.ParseOffsets(wire.QueryExpectedOffset, c.query.text(wire.QueryExpectedOffset))
	}
	return fence, expected, err
}

// validateJSONConditions rejects conditions that would have no effect on a request with a JSON body.
func validateJSONConditions(c *requestContext, expected wire.Offsets) error {
	switch {
	case c.query.has(wire.QueryExpectedOffset):
		return queue.Invalid(wire.QueryExpectedOffset, nil, "is a parameter for encoded batches only; a JSON body has a field of that name")
	case len(c.Header.Values(wire.HeaderFence)) > 0:
		return queue.Invalid(wire.HeaderFence, nil, "is for encoded batches only; a JSON body has the field fence")
	case expected != nil && len(expected) == 0:
		return queue.Invalid("expected_offset", 1, "must name at least one segment")
	}
	return nil
}

// firstEntryError returns the first entry error as an error of the whole request, with the entry's index in its field
// name.
func firstEntryError(list string, errs []error) error {
	for i, err := range errs {
		if e, ok := errors.AsType[*queue.Error](err); ok {
			return renameField(err, e.Field, fmt.Sprintf("%s[%d].%s", list, i, e.Field))
		}
	}
	return nil
}
