package client

import (
	"bytes"
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"net/http"
	"time"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// minUploadRate is the slowest tolerated transfer, in bytes per second. The timeout of a transfer is the attempt
// timeout plus the time that the body takes at this rate.
const minUploadRate = 256 << 10

// castagnoli returns the CRC-32C table, which the standard library caches.
func castagnoli() *crc32.Table { return crc32.MakeTable(crc32.Castagnoli) }

func transferTime(size int64) time.Duration {
	return time.Duration(size/minUploadRate) * time.Second
}

// Object is an uploaded object. Submit it with Client.Reference before garbage collection deletes it.
type Object struct {
	// Name is the object's key.
	Name string
	Size int64
	// CRC32C is the checksum of the object's bytes. It is valid only if HasCRC is set.
	CRC32C uint32
	HasCRC bool
}

// checksum returns the checksum in the API's format, or "" if there is none.
func (o Object) checksum() string {
	if !o.HasCRC {
		return ""
	}
	return fmt.Sprintf("crc32c:%08x", o.CRC32C)
}

// Upload writes size bytes of r, 0 to queue.MaxUploadBytes, directly to the object store. An io.ReadSeeker is read
// twice from its current position: first to compute a checksum, which the store verifies, and then for the upload,
// which is retried on failure. Any other reader is read once, without a checksum or retries.
func (c *Client) Upload(ctx context.Context, topic string, r io.Reader, size int64) (Object, error) {
	if size < 0 || size > queue.MaxUploadBytes {
		return Object{}, queue.Invalid("size", queue.Bound(size, 0, queue.MaxUploadBytes),
			"must be 0 to %d bytes, not %d", int64(queue.MaxUploadBytes), size)
	}
	up := upload{op: "upload", object: Object{Size: size}}
	seeker, ok := r.(io.ReadSeeker)
	if !ok {
		up.open = func() (io.Reader, error) { return r, nil }
		return c.upload(ctx, topic, up)
	}
	start, err := seeker.Seek(0, io.SeekCurrent)
	if err != nil {
		return Object{}, fmt.Errorf("seek in the upload: %w", err)
	}
	sum := crc32.New(castagnoli())
	if _, err := io.CopyN(sum, seeker, size); err != nil {
		return Object{}, fmt.Errorf("read the upload's %d bytes: %w", size, err)
	}
	up.object.CRC32C, up.object.HasCRC = sum.Sum32(), true
	up.rewindable = true
	up.open = func() (io.Reader, error) {
		_, err := seeker.Seek(start, io.SeekStart)
		return seeker, err
	}
	return c.upload(ctx, topic, up)
}

// UploadBytes is Upload for data in memory.
func (c *Client) UploadBytes(ctx context.Context, topic string, data []byte) (Object, error) {
	return c.upload(ctx, topic, upload{
		op:         "upload",
		object:     Object{Size: int64(len(data)), CRC32C: crc32.Checksum(data, castagnoli()), HasCRC: true},
		rewindable: true,
		open:       func() (io.Reader, error) { return bytes.NewReader(data), nil },
	})
}

// upload describes one object to upload.
type upload struct {
	op     string
	object Object
	// rewindable says that open may be called more than once.
	rewindable bool
	open       func() (io.Reader, error)
}

// upload requests a presigned URL and uploads the object to it. Each attempt requests a new URL, because the previous
// one may have caused the failure. A partly written object is left to garbage collection.
func (c *Client) upload(ctx context.Context, topic string, up upload) (o Object, err error) {
	maxAttempts := c.retry.Attempts
	if !up.rewindable {
		maxAttempts = 1
	}
	_, err = c.withRetries(ctx, maxAttempts, true, func() error {
		o, err = c.uploadOnce(ctx, topic, up)
		return err
	})
	if api, ok := errors.AsType[*APIError](err); ok && !api.Code.Retryable() {
		api.Retryable = false // every attempt had a fresh URL, so expiry was not the cause
	}
	return o, err
}

func (c *Client) uploadOnce(ctx context.Context, topic string, up upload) (Object, error) {
	o := up.object
	var response wire.UploadsAnswer
	r := &request{
		op: up.op, method: http.MethodPost, path: topicPath(topic, "uploads"), out: &response,
		in: &wire.UploadsRequest{Objects: []wire.ObjectIn{{Size: &o.Size, Checksum: o.checksum()}}},
	}
	if err := c.onTopic(ctx, topic, r); err != nil {
		return o, err
	}
	if len(response.Uploads) != 1 {
		return o, malformed(up.op, errCount(len(response.Uploads), 1))
	}
	target := &response.Uploads[0]
	if target.Error != nil {
		return o, apiError(up.op, target.Error)
	}
	body, err := up.open()
	if err != nil {
		return o, fmt.Errorf("read the upload again: %w", err)
	}
	o.Name = target.Object
	return o, c.put(ctx, up.op, target, body, o.Size)
}

// put sends the object to its presigned URL.
func (c *Client) put(parent context.Context, op string, target *wire.Upload, body io.Reader, size int64) error {
	ctx, cancel := context.WithTimeout(parent, c.retry.AttemptTimeout+transferTime(size))
	defer cancel()
	// LimitReader also hides any Close method from net/http, because the caller owns the reader.
	body = io.LimitReader(body, size)
	if size == 0 {
		body = http.NoBody
	}
	req, err := http.NewRequestWithContext(ctx, target.Method, target.URL, body)
	if err != nil {
		return malformed(op, err)
	}
	req.ContentLength = size
	resp, err := c.doPresigned(parent, op, req, target.Headers) //nolint:bodyclose // drainAndClose closes it
	if err == nil {
		drainAndClose(resp.Body)
		return nil
	}
	if api, ok := errors.AsType[*APIError](err); ok {
		// Retry if the bytes were damaged in transit or the URL had expired.
		api.Retryable = api.Retryable || staleURL(err) || api.Code == queue.CodeObjectInvalid
	}
	return err
}

// Reference describes an uploaded object to submit. If Batch is set, the object is an encoded batch. Otherwise it is
// the body of Message, whose Body field stays empty.
type Reference struct {
	Object  Object
	Batch   bool
	Message Message
}

// ReferenceResult is the outcome of one reference. Results has one entry for a body. For a batch it has one entry per
// record, in the batch's order, or a single entry if the whole batch was rejected.
type ReferenceResult struct {
	Results []Result
}

// Reference submits uploaded objects as messages: 1 to queue.MaxReferences, at most one of them a batch. It
// returns a result for each, in order. The guard and the returned error work as in Produce.
func (c *Client) Reference(ctx context.Context, topic string, references []Reference, guard Guard) ([]ReferenceResult, error) {
	if c.tracing(ctx) {
		return c.referenceTraced(ctx, topic, references, guard)
	}
	return c.reference(ctx, topic, references, guard)
}

func (c *Client) reference(ctx context.Context, topic string, references []Reference, guard Guard) ([]ReferenceResult, error) {
	batches := 0
	for i := range references {
		if references[i].Batch {
			batches++
		}
	}
	if len(references) == 0 || len(references) > queue.MaxReferences || batches > 1 {
		return nil, queue.Invalid("references", queue.MaxReferences, "must be 1 to %d, and at most one batch", queue.MaxReferences)
	}
	results, err := c.submit(ctx, topic, references, guard, 0)
	if err != nil {
		return nil, err
	}
	// An accepted batch has one result per record, and a rejected one has a single result. Either way, the batch gets
	// the results that the other references do not account for.
	ofBatch := len(results) - len(references) + batches
	if ofBatch < batches || batches == 0 && ofBatch > 0 {
		return nil, malformed("reference", errCount(len(results), len(references)))
	}
	out := make([]ReferenceResult, len(references))
	for i := range references {
		n := 1
		if references[i].Batch {
			n = ofBatch
		}
		out[i].Results, results = results[:n:n], results[n:]
	}
	return out, nil
}

// submit submits uploaded objects and returns the results of all messages. attempts overrides RetryPolicy.Attempts
// unless it is 0.
func (c *Client) submit(ctx context.Context, topic string, references []Reference, guard Guard, attempts int) ([]Result, error) {
	req := wire.ReferencesRequest{
		References: make([]wire.ReferenceIn, len(references)), Producer: guard.producer(), Fence: guard.Fence, ExpectedOffset: guard.expected(),
	}
	for i := range references {
		req.References[i] = referenceIn(&references[i])
	}
	return c.produceJSON(ctx, topic, &request{
		op: opReference, method: http.MethodPost, path: topicPath(topic, "references"), in: &req,
		guard: guard, idempotent: guard.idempotent(), attempts: attempts,
	})
}

// produceJSON sends a produce request whose response has one result per message.
func (c *Client) produceJSON(ctx context.Context, topic string, r *request) ([]Result, error) {
	var response wire.ProduceAnswer
	r.out = &response
	if err := c.onProduce(ctx, topic, r); err != nil {
		return nil, err
	}
	out := make([]Result, len(response.Results))
	for i := range out {
		var err error
		if out[i], err = resultOf(r.op, &response.Results[i]); err != nil {
			return nil, err
		}
	}
	return out, nil
}

func referenceIn(r *Reference) wire.ReferenceIn {
	in := wire.ReferenceIn{
		Object: r.Object.Name, Format: wire.FormatBatch, Size: &r.Object.Size, Checksum: r.Object.checksum(),
	}
	if r.Batch {
		return in
	}
	m := &r.Message
	in.Format, in.Headers, in.DedupID = wire.FormatPayload, m.Headers, m.DedupID
	if len(m.Key) > 0 {
		in.KeyBase64 = base64.StdEncoding.EncodeToString(m.Key)
	}
	if m.Delay != nil {
		in.Delay = Seconds(*m.Delay)
	}
	in.DeliverAt = formatDeliverAt(m.DeliverAt)
	if m.TTL != 0 {
		in.TTL = Seconds(m.TTL)
	}
	return in
}
