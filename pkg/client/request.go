package client

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// maxErrorBytes limits how much of an error response is read.
	maxErrorBytes = 64 << 10
	// maxJSONBytes limits how much of a JSON response is read. The largest responses are pages of messages with their
	// bodies, and the results of a batch.
	maxJSONBytes = 4 * queue.MaxClaimBytes
	// maxDrainBytes limits how much is discarded to keep a connection reusable. Beyond it, closing is cheaper.
	maxDrainBytes = 256 << 10
)

// request describes one API request, independently of the attempts to send it.
type request struct {
	// op names the operation in errors, for example "create topic".
	op     string
	method string
	// path is relative to the endpoint and already escaped.
	path  string
	query url.Values
	// in, if set, is encoded as the JSON body. Otherwise body is sent unchanged, with the type mediaType.
	in        any
	body      []byte
	mediaType string
	accept    string
	guard     Guard
	pollID    string
	freeSlots *int
	consumes  bool // the request carries the consumer's name
	// endsPoll is the ID of the poll that the request ends.
	endsPoll string
	// idempotent means that sending the request twice has the same effect as sending it once. It is false, for example,
	// for a produce without a guard, a split, a merge and a purge.
	idempotent bool
	// attempts overrides RetryPolicy.Attempts unless it is 0.
	attempts int
	// timeout overrides RetryPolicy.AttemptTimeout unless it is 0.
	timeout time.Duration
	// noFailover keeps the client at its endpoint if the request fails.
	noFailover bool
	// wait is the duration of a long poll, which is added to the attempt timeout.
	wait time.Duration
	// out receives the decoded JSON response; nil ignores the body. read, if set, consumes the response instead.
	out  any
	read func(*http.Response) error

	// sends counts the HTTP requests that were started.
	sends int
}

// topicPath returns the escaped path of a topic, or of a resource below it.
func topicPath(topic string, parts ...string) string {
	var b strings.Builder
	b.Grow(64 + len(topic))
	b.WriteString("/v1/topics/")
	b.WriteString(url.PathEscape(topic))
	for _, p := range parts {
		b.WriteByte('/')
		b.WriteString(url.PathEscape(p))
	}
	return b.String()
}

// validatePath refuses a path with an empty, "." or ".." part. A proxy or a redirect may normalize such a path, and the
// request would then address the parent resource, such as the topic.
func validatePath(path string) error {
	for part := range strings.SplitSeq(strings.TrimPrefix(path, "/"), "/") {
		if part == "" || part == "." || part == ".." {
			return queue.Invalid("id", nil, `must not be empty, "." or ".."`)
		}
	}
	return nil
}

// queryOf builds a query from alternating names and values. It omits parameters whose value is empty.
func queryOf(pairs ...string) url.Values {
	q := url.Values{}
	for pair := range slices.Chunk(pairs, 2) {
		if pair[1] != "" {
			q.Set(pair[0], pair[1])
		}
	}
	return q
}

// formatCount formats a query parameter for which zero means the server's default.
func formatCount(n int) string {
	if n == 0 {
		return ""
	}
	return strconv.Itoa(n)
}

// formatOptional formats a query parameter for which zero is a valid value.
func formatOptional(n *int) string {
	if n == nil {
		return ""
	}
	return strconv.Itoa(*n)
}

// do sends the request and retries it when that is safe and may help. maybeApplied reports whether an attempt before
// the last one may have taken effect.
func (c *Client) do(ctx context.Context, r *request) (maybeApplied bool, err error) {
	if err := validatePath(r.path); err != nil {
		return false, err
	}
	if r.in != nil {
		if r.body, err = json.Marshal(r.in); err != nil {
			return false, &queue.Error{Op: r.op, Kind: queue.KindInvalid, Message: "cannot be encoded as JSON", Err: err}
		}
		r.mediaType = wire.MediaTypeJSON
	}
	maybeApplied, err = c.withRetries(ctx, cmp.Or(r.attempts, c.retry.Attempts), r.idempotent, func() error { return c.attempt(ctx, r) })
	if maybeApplied && r.method != http.MethodGet && (queue.Is(err, queue.KindUnavailable) || queue.Is(err, queue.KindThrottled)) {
		// By itself, the last attempt's error would say that nothing has changed.
		err = &clientError{&queue.Error{Op: r.op, Kind: queue.KindOutcomeUnknown, Message: "an earlier attempt may have taken effect", Err: err}}
	}
	return maybeApplied, err
}

// doOnTopic is do for a request below a topic, whose name it validates first.
func (c *Client) doOnTopic(ctx context.Context, topic string, r *request) (maybeApplied bool, err error) {
	if err := queue.ValidateTopicName("topic", topic); err != nil {
		return false, err
	}
	return c.do(ctx, r)
}

// attempt sends the request once. It sends it a second time if a gateway rejected the signature and the signer asks to
// sign again, for example after correcting its clock.
func (c *Client) attempt(parent context.Context, r *request) error {
	to, err := c.pickEndpoint(parent, r.op)
	if err != nil {
		return err
	}
	if c.endpoints.several() {
		to = c.route(parent, r, to)
		if r.pollID != "" {
			c.endpoints.polls.Store(r.pollID, to)
			defer c.endpoints.polls.Delete(r.pollID)
		}
	}
	ctx, cancel := withAttemptTimeout(parent, cmp.Or(r.timeout, c.retry.AttemptTimeout)+r.wait)
	defer cancel()
	signAgain, err := c.send(ctx, parent, to, r)
	if signAgain {
		_, err = c.send(ctx, parent, to, r)
	}
	if r.noFailover {
		return err
	}
	c.endpoints.failOverOnError(to, err)
	if err == nil && c.endpoints.several() && hasUnavailableEntry(r.out) {
		c.endpoints.failOver(to)
	}
	return err
}

// send makes one HTTP round trip. ctx is parent with the attempt timeout. signAgain reports that a gateway rejected the
// request, so nothing changed, and that a new signature may succeed.
func (c *Client) send(ctx, parent context.Context, to *endpoint, r *request) (signAgain bool, err error) {
	target := to.base + r.path
	if len(r.query) > 0 {
		target += "?" + r.query.Encode()
	}
	ctx, connection := c.watchConnection(ctx)
	defer func() { connection.closeIfTimedOut(ctx, err) }()
	req, err := http.NewRequestWithContext(ctx, r.method, target, requestBody(r.body))
	if err != nil {
		return false, &queue.Error{Op: r.op, Kind: queue.KindInvalid, Err: err}
	}
	c.setHeaders(req.Header, r)
	c.endpoints.requireDeployment(req.Header)
	if r.guard.IdempotencyKey != "" {
		// net/http silently resends a request with this header when its connection breaks, and reports only the last
		// error. That would hide an attempt that may have taken effect.
		req.GetBody = nil
	}
	if err := c.authorize(parent, req, r); err != nil {
		return false, err
	}
	r.sends++
	c.expect.apply(req)
	resp, err := c.http.Do(req) //nolint:bodyclose // drainAndClose closes it
	c.expect.observe(req, resp, err)
	if err != nil {
		return false, transportError(parent, r.op, err)
	}
	defer drainAndClose(resp.Body)
	c.learnDeployment(to, resp)
	if resp.StatusCode < 200 || resp.StatusCode > 299 {
		e, _, fromServer := c.parseErrorResponse(r.op, resp)
		e.noCredentials = c.lacksCredentials(resp)
		return !fromServer && c.consultSigner(req, resp, e), e
	}
	if strings.HasPrefix(resp.Header.Get("Content-Type"), "text/html") {
		return false, malformed(r.op, errors.New("an HTML page, probably from a proxy or another service"))
	}
	if c.endpoints.several() {
		c.endpoints.affinity.learn(to, topicOf(r.path), resp.Header)
	}
	if r.op == opProduce || r.op == opReference {
		c.linger.store(resp.Header.Get(wire.HeaderLinger))
	}
	if text := resp.Header.Get(wire.HeaderWarning); text != "" {
		c.onWarning(text)
	}
	switch {
	case r.read != nil:
		return false, r.read(resp)
	case r.out != nil:
		return false, decodeResponse(parent, r, resp)
	}
	return false, nil
}

// requestBody returns a reader of a type that net/http can rewind and whose length it knows.
func requestBody(b []byte) io.Reader {
	if len(b) == 0 {
		return http.NoBody
	}
	return bytes.NewReader(b)
}

func (c *Client) setHeaders(h http.Header, r *request) {
	// The names are canonical, so they need no conversion, and the values share one allocation.
	values := make([]string, 0, 6)
	set := func(name, value string) {
		values = append(values, value)
		h[name] = slices.Clip(values[len(values)-1:])
	}
	set("User-Agent", c.userAgent)
	set("Accept", cmp.Or(r.accept, wire.MediaTypeJSON))
	if len(r.body) > 0 {
		set("Content-Type", r.mediaType)
	}
	if r.guard.IdempotencyKey != "" {
		set(wire.HeaderIdempotencyKey, r.guard.IdempotencyKey)
	}
	if r.consumes {
		set(wire.HeaderConsumer, c.consumerName)
	}
	if r.pollID != "" {
		set(wire.HeaderPollID, r.pollID)
	}
	if r.freeSlots != nil {
		set(wire.HeaderFreeSlots, strconv.Itoa(*r.freeSlots))
	}
	if r.guard.Fence != "" && r.mediaType == wire.MediaTypeBatch {
		set(wire.HeaderFence, url.PathEscape(r.guard.Fence))
	}
	if r.guard.ProducerID != "" && r.mediaType == wire.MediaTypeBatch {
		set(wire.HeaderProducerID, r.guard.ProducerID)
		set(wire.HeaderProducerSequence, strconv.FormatUint(r.guard.Sequence, 10))
	}
}

func decodeResponse(parent context.Context, r *request, resp *http.Response) error {
	body, err := readResponse(parent, r.op, resp, maxJSONBytes)
	if err != nil {
		return err
	}
	if err := json.Unmarshal(body, r.out); err != nil {
		return malformed(r.op, err)
	}
	return nil
}

// readResponse returns the body of a response, which must have at most limit bytes.
func readResponse(parent context.Context, op string, resp *http.Response, limit int64) ([]byte, error) {
	body, err := readBounded(resp.Body, resp.ContentLength, limit)
	if err != nil {
		return nil, transportError(parent, op, err)
	}
	if int64(len(body)) > limit {
		return nil, malformed(op, fmt.Errorf("longer than %d bytes", limit))
	}
	return body, nil
}

// readBounded reads at most limit+1 bytes. hint is the expected length, or negative if that is unknown.
func readBounded(r io.Reader, hint, limit int64) ([]byte, error) {
	var buf bytes.Buffer
	if hint >= 0 {
		// ReadFrom needs MinRead spare bytes to detect the end without growing the buffer.
		buf.Grow(int(min(hint, 1<<20)) + bytes.MinRead)
	}
	_, err := buf.ReadFrom(io.LimitReader(r, limit+1))
	return buf.Bytes(), err
}

// drainAndClose discards the rest of a body before closing it, so that its connection can be reused.
func drainAndClose(body io.ReadCloser) {
	_, _ = io.Copy(io.Discard, io.LimitReader(body, maxDrainBytes))
	_ = body.Close()
}

// parseErrorResponse converts a non-2xx response to an error. fromServer is false if the response lacks the API's error
// body, which means that a proxy or gateway sent it.
func (c *Client) parseErrorResponse(op string, resp *http.Response) (e *APIError, body []byte, fromServer bool) {
	body, _ = io.ReadAll(io.LimitReader(resp.Body, maxErrorBytes))
	after := c.retryAfter(resp.Header.Get("Retry-After"))
	id := resp.Header.Get(wire.HeaderRequestID)
	var response wire.ErrorAnswer
	if json.Unmarshal(body, &response) == nil && response.Error.Code != "" {
		e := newAPIError(op, &response.Error)
		e.Status, e.RequestID, e.RetryAfter = resp.StatusCode, id, max(e.RetryAfter, after)
		return e, body, true
	}
	e = &APIError{
		Op: op, Status: resp.StatusCode, Code: codeOfStatus(resp.StatusCode), RetryAfter: after, RequestID: id, external: true,
		Message: fmt.Sprintf("HTTP status %d without an API error body", resp.StatusCode), gateway: gatewayMessage(body),
	}
	if resp.StatusCode == http.StatusRequestEntityTooLarge {
		e.Message = explainTooLarge(resp.Request)
	}
	if e.gateway != "" {
		e.Message += fmt.Sprintf(": %q", e.gateway)
	}
	if target, err := resp.Location(); err == nil && resp.StatusCode/100 == 3 {
		public := url.URL{Scheme: target.Scheme, Host: target.Host, Path: target.Path} // the other parts may hold credentials
		e.Message += fmt.Sprintf(": the address redirects to %s, and redirects are not followed", sanitize(public.String()))
	}
	e.Retryable = e.Code.Retryable() || resp.StatusCode == http.StatusExpectationFailed // the retry has no Expect header
	return e, body, false
}

func codeOfStatus(status int) queue.Code {
	switch status {
	case http.StatusUnauthorized:
		return queue.CodeUnauthorized
	case http.StatusForbidden:
		return queue.CodeForbidden
	case http.StatusNotFound:
		return queue.CodeRouteNotFound
	case http.StatusRequestEntityTooLarge:
		return queue.CodeTooLarge
	case http.StatusTooManyRequests:
		return queue.CodeThrottled
	case http.StatusRequestTimeout, http.StatusInternalServerError, http.StatusBadGateway,
		http.StatusServiceUnavailable, http.StatusGatewayTimeout:
		// A gateway cannot know whether the server behind it applied the request.
		return queue.CodeOutcomeUnknown
	}
	if status < 500 {
		return queue.CodeInvalidArgument
	}
	return queue.CodeInternal
}

// retryAfter parses a Retry-After header, which holds seconds or a date. It returns at most an hour.
func (c *Client) retryAfter(value string) time.Duration {
	if value == "" {
		return 0
	}
	if s, err := strconv.ParseFloat(value, 64); err == nil && s > 0 && s < time.Hour.Seconds() {
		return time.Duration(s * float64(time.Second))
	}
	if at, err := http.ParseTime(value); err == nil {
		return min(max(at.Sub(c.clock()), 0), time.Hour)
	}
	return 0
}
