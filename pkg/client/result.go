package client

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"os"
	"sync/atomic"
	"time"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// maxInlineResultBytes is the size above which a result is uploaded. A worker cannot read the result topic's max_message_bytes, so
// this is well below its default.
const maxInlineResultBytes = 256 << 10

// JobResult is the result of a job. It is stored in the subscription's result topic, in the transaction that acknowledges the job.
type JobResult struct {
	Body []byte
	// Object, if it has a name, replaces Body. It comes from Client.PrepareResult.
	Object Object
	// Headers have the limits of Message.Headers.
	Headers map[string]string
}

func (r *JobResult) validate() error {
	if r.Object.Name != "" && len(r.Body) > 0 {
		return queue.Invalid("body", nil, "must be empty if the result has an object")
	}
	return queue.ValidateHeaders("headers", r.Headers) // encoding/json would silently replace invalid UTF-8
}

// ResultError is the failure of a message whose result could not be stored. Its text quotes no body.
type ResultError struct{ Err error }

// Error implements error.
func (e *ResultError) Error() string { return fmt.Sprintf("the result was not stored: %v", e.Err) }

// Unwrap returns the cause.
func (e *ResultError) Unwrap() error { return e.Err }

// resultHolder holds the result that a handler has set, and the rest of its attempt's state. A message points to it, so that middleware may pass on a copy of the message.
type resultHolder struct {
	value atomic.Pointer[JobResult]
	// owner holds the message's claim. It is nil unless the message belongs to a Consumer or is an asynchronous job.
	owner claimOwner
	// keepsClaim makes a Consumer extend the claim even with NoAutoExtend, because the job is finished.
	keepsClaim atomic.Bool
	// job is nil unless a worker holds the message as a job of a job queue.
	job *watchedJob
	// stop is nil unless the message belongs to a Consumer or a webhook.
	stop     *stopSignal
	deadline handlerDeadline
	failedAt atomic.Pointer[time.Time]
}

// claimOwner keeps the claim of a message whose result waits for the result topic.
type claimOwner interface {
	// keepClaim is called before each wait.
	keepClaim(ctx context.Context, m *Received)
	// stopping is closed when the wait must end.
	stopping() <-chan struct{}
}

// SetResult sets the result that is stored when the handler returns nil, and replaces an earlier one. It is discarded if the handler
// fails or hands its job off. The subscription needs a result topic; otherwise the message fails with ErrNoResultTopic.
//
// A body above 256 KiB is uploaded after the handler has returned. body and headers must not change, and headers may be nil. The result
// gets a trace context as a Message that the handler sends does.
func (m *Received) SetResult(body []byte, headers map[string]string) {
	m.setResult(&JobResult{Body: body, Headers: headers})
}

// SetResultReader is SetResult for the next size bytes of r, 0 to queue.MaxUploadBytes. It reads them before it returns, and uploads
// them as Client.Upload does if they exceed 256 KiB. While the result topic is unavailable, it waits. The handler should return its
// error, which is a *ResultError.
func (m *Received) SetResultReader(ctx context.Context, r io.Reader, size int64, headers map[string]string) error {
	var result JobResult
	var err error
	switch {
	case m.origin != nil && m.origin.subscription != "":
		result, err = m.origin.client.prepareResult(ctx, m.resultUpload(), r, size, headers)
	case size <= queue.MaxInlineMessageBytes:
		result, err = readResult(r, size, headers)
	default:
		err = fmt.Errorf("a result of %d bytes must be uploaded: %w", size, ErrNoClient)
	}
	if err != nil {
		return &ResultError{err}
	}
	m.setResult(&result)
	return nil
}

// SetResultFile is SetResultReader for the content of a file, which may be removed afterwards.
func (m *Received) SetResultFile(ctx context.Context, path string, headers map[string]string) error {
	info, err := os.Stat(path) // before Open, which would block on a named pipe
	if err != nil {
		return &ResultError{err}
	}
	if !info.Mode().IsRegular() {
		return &ResultError{queue.Invalid("path", nil, "must name a regular file, and %s is none", path)}
	}
	file, err := os.Open(path) // #nosec G304 -- the caller's own
	if err != nil {
		return &ResultError{err}
	}
	defer func() { _ = file.Close() }()
	return m.SetResultReader(ctx, file, info.Size(), headers)
}

// Result returns the result that was set, or nil. Middleware and the tests of a handler can inspect it, and a caller of Client.Claim
// passes it to Client.AckWithResults.
func (m *Received) Result() *JobResult {
	if m.result == nil {
		return nil
	}
	return m.result.value.Load()
}

func (m *Received) setResult(result *JobResult) {
	if m.result == nil {
		m.result = new(resultHolder)
	}
	m.result.value.Store(result)
}

// discardResultOnFailure keeps middleware that retries or ignores a failure from storing the result of the failed call.
func discardResultOnFailure(next Handler) Handler {
	return func(ctx context.Context, m *Received) error {
		err := next(ctx, m)
		if err != nil && m.Result() != nil {
			m.setResult(nil)
		}
		return err
	}
}

// finishResult validates the result of a handler that has succeeded, and uploads its body if that exceeds inlineLimit.
func (m *Received) finishResult(ctx context.Context, inlineLimit int64) error {
	result := m.Result()
	if result == nil {
		return nil
	}
	if err := result.validate(); err != nil {
		return &ResultError{err}
	}
	size := int64(len(result.Body))
	if size <= inlineLimit || m.origin == nil {
		return nil
	}
	uploaded, err := m.origin.client.uploadResult(ctx, m.resultUpload(), bytes.NewReader(result.Body), size, result.Headers)
	if err != nil {
		return &ResultError{err}
	}
	m.setResult(&uploaded)
	return nil
}
