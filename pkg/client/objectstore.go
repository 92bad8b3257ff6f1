package client

import (
	"context"
	"encoding/xml"
	"errors"
	"io"
	"net/http"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// doPresigned sends a presigned request to the object store, with the presigned headers and without the client's
// credentials. parent is the caller's context, from which that of req is derived. The caller closes the response body.
func (c *Client) doPresigned(
	parent context.Context, op string, req *http.Request, headers map[string]string,
) (_ *http.Response, err error) {
	do := c.http.Do
	if e := c.endpoints.redirectPresigned(req); e != nil {
		defer func() { c.endpoints.failOverOnError(e, err) }()
		if req.Method == http.MethodGet { // a stream has no other timeout, and another server could deliver it
			do = c.doWithHeaderTimeout
		}
	}
	for name, value := range headers {
		switch {
		case strings.EqualFold(name, "Host"):
			req.Host = value
		case !strings.EqualFold(name, "Content-Length"): // net/http writes it from the request
			req.Header.Set(name, value)
		}
	}
	c.expect.apply(req)
	resp, err := do(req)
	c.expect.observe(req, resp, err)
	if err != nil {
		return nil, transportError(parent, op, err)
	}
	if resp.StatusCode >= 200 && resp.StatusCode <= 299 {
		return resp, nil
	}
	defer drainAndClose(resp.Body)
	return nil, c.storeError(op, resp)
}

// doWithHeaderTimeout sends a request, and fails if the response does not begin within the attempt timeout. Its body may
// take any time.
func (c *Client) doWithHeaderTimeout(req *http.Request) (*http.Response, error) {
	ctx, cancel := context.WithCancelCause(req.Context())
	timer := time.AfterFunc(c.retry.AttemptTimeout, func() { cancel(context.DeadlineExceeded) })
	defer timer.Stop()
	// #nosec G704 -- the URL is one that the client's own server has signed
	resp, err := c.http.Do(req.WithContext(ctx))
	if err != nil {
		cancel(nil)
		return nil, err
	}
	resp.Body = &cancelOnClose{resp.Body, cancel}
	return resp, nil
}

// cancelOnClose releases the context of a request when its response body is closed.
type cancelOnClose struct {
	io.ReadCloser
	cancel context.CancelCauseFunc
}

// Close implements io.Closer.
func (b *cancelOnClose) Close() error {
	defer b.cancel(nil)
	return b.ReadCloser.Close()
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
	case "NoSuchKey":
		return queue.CodeObjectNotFound, true
	case "EntityTooLarge":
		return queue.CodeTooLarge, true
	}
	return "", false
}

// staleURL reports whether the store rejected a presigned URL, which is taken to mean that it expired. The credentials
// that signed a URL can expire before the URL does. A new URL may succeed.
func staleURL(err error) bool { return errors.Is(err, ErrForbidden) }
