package client

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"math/bits"
	"net"
	"net/http"
	"sync/atomic"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file handles proxies that accept smaller requests than the server does, and refuse the others with status 413.

// part is a range of the messages of a batch. A refused part is cut in the middle, so the parts that get through depend
// only on the messages and on the proxy's limit. A process that repeats a batch therefore sends the same parts.
type part struct {
	from, to int
	// node numbers the parts as in a binary heap: the whole batch is 1, and the halves of n are 2n and 2n+1.
	node uint64
}

func wholeBatch(messages int) part { return part{from: 0, to: messages, node: 1} }

func (p part) len() int { return p.to - p.from }

// guard returns the guard for the part, given that of the whole batch. The server remembers only the last sequence of a
// producer, so each part needs a name of its own for a repeated batch to be recognized. A first half keeps the name of
// its parent. If the limit changes between two attempts, the server then notices that their messages differ.
func (p part) guard(whole Guard) Guard {
	name := p.node >> bits.TrailingZeros64(p.node)
	derive := func(id string) string {
		if id == "" || name == 1 {
			return id
		}
		sum := sha256.Sum256(fmt.Appendf(nil, "%q %d", id, name))
		return fmt.Sprintf("part-%x", sum[:16])
	}
	whole.ProducerID, whole.IdempotencyKey = derive(whole.ProducerID), derive(whole.IdempotencyKey)
	return whole
}

// sendInParts calls send for p, or for its halves in order if p is refused as too large. send writes the results of the
// part to results[from:to], or returns an error for the whole part.
//
// After a failure that is not a message's own fault, the remaining parts are not sent, because they would overtake the
// failed messages. They get the same error, which sendInParts also returns.
func sendInParts(p part, results []Result, send func(part) error) (stopErr error) {
	err := send(p)
	if isRefusedAsTooLarge(err) && p.len() > 1 {
		middle := p.from + p.len()/2
		first, second := part{p.from, middle, 2 * p.node}, part{middle, p.to, 2*p.node + 1}
		if err := sendInParts(first, results, send); err != nil {
			second.fail(results, err)
			return err
		}
		return sendInParts(second, results, send)
	}
	if err != nil {
		p.fail(results, err)
	}
	for i := p.from; i < p.to; i++ {
		if err := results[i].Err; err != nil && !isMessageFault(err) {
			return err
		}
	}
	return nil
}

// fail gives the error to the messages of the part.
func (p part) fail(results []Result, err error) {
	for i := p.from; i < p.to; i++ {
		results[i] = Result{Err: err}
	}
}

func isMessageFault(err error) bool {
	return queue.Is(err, queue.KindTooLarge) || queue.CodeOf(err) == queue.CodeInvalidArgument
}

// produceInParts is Produce for messages that were refused in one request with the error refusal.
func (c *Client) produceInParts(ctx context.Context, topic string, messages []Message, guard Guard, refusal error) ([]Result, error) {
	results := make([]Result, len(messages))
	responded := false
	err := sendInParts(wholeBatch(len(messages)), results, func(p part) error {
		if p.len() == len(messages) {
			return refusal
		}
		got, err := c.produceOnce(ctx, topic, messages[p.from:p.to], p.guard(guard))
		responded = responded || err == nil
		copy(results[p.from:], got)
		return err
	})
	if err != nil && !responded {
		return nil, err
	}
	return results, nil
}

// isRefusedAsTooLarge reports whether a request had no effect because of its total size.
func isRefusedAsTooLarge(err error) bool {
	if err == nil {
		return false
	}
	api, ok := errors.AsType[*APIError](err)
	return ok && api.Status == http.StatusRequestEntityTooLarge && (api.external || api.Field == "request") && !ambiguous(err)
}

// explainTooLarge returns the message for a response with status 413 that the server did not write.
func explainTooLarge(req *http.Request) string {
	size := ""
	if req != nil && req.ContentLength > 0 {
		size = fmt.Sprintf(" of %d bytes", req.ContentLength)
	}
	return fmt.Sprintf("a proxy or gateway refused the request%s with status 413; raise its limit on request bodies (client_max_body_size in nginx)", size)
}

// sizeLimit remembers the smallest body that was refused, so that larger batches are split without being sent.
type sizeLimit struct{ smallest atomic.Pointer[refusedBody] }

type refusedBody struct {
	size int
	err  error
}

// check returns the error of an earlier refusal if a body of this size would be refused too.
func (l *sizeLimit) check(size int) error {
	if known := l.smallest.Load(); known != nil && size >= known.size {
		return known.err
	}
	return nil
}

// observe records the outcome of a request with a body of this size.
func (l *sizeLimit) observe(size int, err error) {
	for isRefusedAsTooLarge(err) {
		known := l.smallest.Load()
		if known != nil && known.size <= size || l.smallest.CompareAndSwap(known, &refusedBody{size, err}) {
			return
		}
	}
}

// minExpectBytes is the size up to which a request is written whole before a proxy can close the connection.
const minExpectBytes = 32 << 10

// continuePolicy decides which requests carry "Expect: 100-continue". A proxy may respond with 413 and close the
// connection while the body is being written, and the transport then often reports only the broken connection. The
// header makes the retry wait for the response first. It costs a round trip, so it is used only after such a failure.
type continuePolicy struct {
	// interrupted is the size of the latest large body that got no response, or 0.
	interrupted atomic.Int64
}

// apply adds the header to req if a body of its size has been interrupted.
func (p *continuePolicy) apply(req *http.Request) {
	if size := p.interrupted.Load(); size > 0 && req.ContentLength >= size {
		req.Header.Set("Expect", "100-continue")
	}
}

// observe records the outcome of a request.
func (p *continuePolicy) observe(req *http.Request, resp *http.Response, err error) {
	switch {
	case req.ContentLength <= minExpectBytes:
	case err != nil:
		p.interrupted.Store(req.ContentLength)
	case req.Header.Get("Expect") != "" && resp.StatusCode != http.StatusRequestEntityTooLarge:
		p.interrupted.Store(0)
	}
}

// wasCutOff reports whether the connection broke before the whole request was written, so that it had no effect.
func wasCutOff(err error) bool {
	op, ok := errors.AsType[*net.OpError](err)
	return ok && (op.Op == "write" || op.Op == "readfrom")
}

// refusedAfterUnknownOutcome replaces a refusal that follows an attempt which another server may have accepted. That
// server would not recognize the parts of the request as retries.
func refusedAfterUnknownOutcome(refusal error) error {
	return &clientError{&queue.Error{
		Kind: queue.KindOutcomeUnknown, Err: refusal,
		Message: "one address refused the request as too large, after another may have accepted it",
	}}
}
