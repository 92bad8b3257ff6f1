package client

import (
	"context"
	"encoding/base64"
	"net/http"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Reference describes an uploaded object to submit. If Batch is set, the object is an encoded batch. Otherwise it is
// the body of Message, whose Body field stays empty.
type Reference struct {
	Object  Object
	Batch   bool
	Message Message
	// KeyDerived says that the caller has applied the topic's partition_key (see queue.KeyRule), so a message without a key has
	// none. The server reads no upload, and otherwise rejects such a message if the rule may give it a key.
	KeyDerived bool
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
	r.out, r.query = &response, r.guard.query()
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
		Object: r.Object.Name, Format: wire.FormatBatch, Size: &r.Object.Size, Checksum: r.Object.checksum(), KeyDerived: r.KeyDerived,
	}
	if r.Batch {
		return in
	}
	m := &r.Message
	in.Format, in.Headers, in.DedupID = wire.FormatPayload, m.Headers, m.DedupID
	if _, typed := contentTypeOf(m.Headers); !typed && r.Object.ContentType != "" {
		in.Headers = mergeHeaders(map[string]string{queue.HeaderContentType: r.Object.ContentType}, m.Headers)
	}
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

// uploadMessage describes m for the request that begins the upload of its body.
func uploadMessage(m Message, keyDerived bool) *wire.UploadMessage {
	in := referenceIn(&Reference{Message: m})
	return &wire.UploadMessage{
		KeyBase64: in.KeyBase64, Headers: in.Headers, Delay: in.Delay, DeliverAt: in.DeliverAt, TTL: in.TTL, DedupID: in.DedupID,
		KeyDerived: keyDerived,
	}
}
