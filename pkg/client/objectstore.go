package client

import (
	"context"
	"encoding/xml"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// errStalled is the cause with which the stall timer ends a request.
var errStalled = errors.New("stalled")

// presignedRequest is one request to the object store. A timer aborts it when no byte moves for RetryPolicy.StallTimeout.
type presignedRequest struct {
	client *Client
	op     string
	// parent is the caller's context, and ctx that of the request.
	parent, ctx context.Context // they outlive send, until the response has been read
	cancel      context.CancelCauseFunc
	timer       *time.Timer
	// endpoint is the server that the request went to, if that is one of several.
	endpoint   *endpoint
	connection *usedConnection
}

// newPresignedRequest starts the stall timer. The caller must call close.
func (c *Client) newPresignedRequest(parent context.Context, op string) *presignedRequest {
	r := &presignedRequest{client: c, op: op, parent: parent}
	r.ctx, r.cancel = context.WithCancelCause(parent)
	r.ctx, r.connection = c.watchConnection(r.ctx)
	r.timer = time.AfterFunc(c.retry.StallTimeout, func() { r.cancel(errStalled) })
	return r
}

// expectProgress restarts the stall timer.
func (r *presignedRequest) expectProgress() { r.timer.Reset(r.client.retry.StallTimeout) }

// pause stops the stall timer, while the request waits for the application.
func (r *presignedRequest) pause() { r.timer.Stop() }

func (r *presignedRequest) stalled() bool { return errors.Is(context.Cause(r.ctx), errStalled) }

func (r *presignedRequest) close() {
	r.timer.Stop()
	if r.stalled() {
		r.connection.close()
	}
	r.cancel(nil)
}

// send sends the request with header and the signed headers, and without the client's credentials. The caller closes the
// response body.
func (r *presignedRequest) send(
	method, url string, header http.Header, signed map[string]string, body io.Reader, size int64,
) (_ *http.Response, err error) {
	c := r.client
	req, err := http.NewRequestWithContext(r.ctx, method, url, body)
	if err != nil {
		return nil, malformed(r.op, errors.New("an invalid presigned request")) // err would quote the URL
	}
	req.Header, req.ContentLength = header, size
	r.endpoint = c.endpoints.redirectPresigned(req)
	defer func() { r.failOverOnError(err) }()
	for name, value := range signed {
		switch {
		case strings.EqualFold(name, "Host"):
			req.Host = value
		case !strings.EqualFold(name, "Content-Length"): // net/http writes it from the request
			req.Header.Set(name, value)
		}
	}
	c.expect.apply(req)
	resp, err := c.http.Do(req) // #nosec G704 -- the URL is one that the client's own server has signed
	c.expect.observe(req, resp, err)
	r.connection.closeIfTimedOut(r.ctx, err)
	switch {
	case err != nil && r.stalled():
		return nil, r.stallError()
	case err != nil:
		return nil, transportError(r.parent, r.op, err)
	case resp.StatusCode >= 200 && resp.StatusCode <= 299:
		return resp, nil
	}
	defer drainAndClose(resp.Body)
	r.expectProgress()
	return nil, c.storeError(r.op, resp)
}

// bodyError classifies an error that ended the response body early.
func (r *presignedRequest) bodyError(cause error) (err error) {
	defer func() { r.failOverOnError(err) }()
	switch {
	case r.parent.Err() != nil:
		return canceled(r.parent, r.op)
	case r.stalled():
		return r.stallError()
	case errors.Is(cause, io.EOF):
		cause = io.ErrUnexpectedEOF // nobody may take the error for the end of the body
	}
	return &clientError{&queue.Error{Op: r.op, Kind: queue.KindUnavailable, Message: "the connection broke before the end of the body", Err: cause}}
}

func (r *presignedRequest) stallError() error {
	return &clientError{&queue.Error{
		Op: r.op, Kind: queue.KindUnavailable, Message: fmt.Sprintf("the transfer made no progress for %v", r.client.retry.StallTimeout),
	}}
}

func (r *presignedRequest) failOverOnError(err error) {
	if r.endpoint != nil {
		r.client.endpoints.failOverOnError(r.endpoint, err)
	}
}

// storeError converts a non-2xx response of the object store. It uses the code in the body, because S3 responds with
// 400 to an expired session token, a request timeout and bytes damaged in transit, none of which is the caller's
// mistake.
func (c *Client) storeError(op string, resp *http.Response) error {
	e, body, fromServer := c.parseErrorResponse(op, resp)
	var response struct{ Code, Message string }
	if fromServer || xml.Unmarshal(body, &response) != nil || response.Code == "" {
		return e
	}
	if code, known := storeCode(response.Code); known {
		e.Code, e.Retryable = code, code.Retryable()
	}
	e.Message = "the object store responded with " + sanitize(response.Code+": "+response.Message)
	return e
}

// storeCode translates an S3 error code. For unknown codes, the HTTP status decides.
func storeCode(code string) (c queue.Code, known bool) {
	switch code {
	case "ExpiredToken", "InvalidToken", "TokenRefreshRequired":
		return queue.CodeForbidden, true
	case "BadDigest", "IncompleteBody", "XAmzContentChecksumMismatch":
		return queue.CodeObjectInvalid, true
	case "RequestTimeout", "InternalError", "ServiceUnavailable", "ConditionalRequestConflict", "OperationAborted":
		return queue.CodeUnavailable, true
	case "SlowDown", "TooManyRequests":
		return queue.CodeThrottled, true
	case "NoSuchKey", "NoSuchUpload":
		return queue.CodeObjectNotFound, true
	case "EntityTooLarge":
		return queue.CodeTooLarge, true
	}
	return "", false
}

// staleURL reports whether the store rejected a presigned URL, which is taken to mean that it expired. The credentials
// that signed a URL can expire before the URL does. A new URL may succeed.
func staleURL(err error) bool { return errors.Is(err, ErrForbidden) }

// isNotFound reports whether the store lacks the object or the multipart upload that a request names.
func isNotFound(err error) bool {
	api, ok := errors.AsType[*APIError](err)
	return ok && (api.Status == http.StatusNotFound || api.Code == queue.CodeObjectNotFound)
}
