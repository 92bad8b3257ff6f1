package rest

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/klauspost/compress/gzip"

	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	maxRequestIDBytes = 128
	// maxLoggedBytes bounds a path in the log.
	maxLoggedBytes = 512
	// minRetryAfter is the smallest Retry-After, and the default for errors that specify none.
	minRetryAfter = time.Second
	// drainIdleTimeout is how long a client may pause while its unneeded body is drained before the connection is
	// closed.
	drainIdleTimeout = 2 * time.Second
)

// responseWriter wraps the http.ResponseWriter of a request. It applies deadlines and compression, and records what was
// sent for the log and the metrics.
type responseWriter struct {
	http.ResponseWriter
	deadlines *deadlines
	memory    reservation
	requestID string
	// chunked is the request's body if its length is unknown.
	chunked *countingBody
	token   *Token // nil if the request has none, or needs none
	// unauthenticated reports that the request's credentials were missing or wrong.
	unauthenticated bool
	// audit is nil unless the request's changes are logged.
	audit  *auditEntry
	status int
	sent   int64
	code   queue.Code
	err    error
	// entryErr is the first server error of an entry in a request that succeeded as a whole.
	entryErr error
	send     sendOutcome
	started  bool
	// gzipWriters is nil unless the client accepts gzip. gz is non-nil while the response is being compressed.
	gzipWriters *sync.Pool
	gz          *gzip.Writer
	// firstWrite is the size of the first write. It decides about compression if there is no Content-Length.
	firstWrite int
	// truncated reports that an error occurred after part of the response had been sent.
	truncated bool
	// beforeSuccess, if not nil, may add headers to a response with a status of 2xx.
	beforeSuccess func(status int)
	// awaitBarrier, if not nil, must succeed before the response reports a change (see awaitDurability).
	awaitBarrier func() error
}

// Unwrap lets http.ResponseController reach the connection.
func (rw *responseWriter) Unwrap() http.ResponseWriter { return rw.ResponseWriter }

// WriteHeader implements http.ResponseWriter.
func (rw *responseWriter) WriteHeader(status int) {
	if !rw.started {
		if rw.beforeSuccess != nil && status < http.StatusMultipleChoices {
			rw.beforeSuccess(status)
		}
		// To reuse the connection, net/http would close an unread body of unknown length, which could then not be drained.
		if status >= http.StatusBadRequest && rw.chunked != nil && !rw.chunked.ended {
			rw.Header().Set("Connection", "close")
		}
		rw.started, rw.status = true, status
		rw.compress(rw.firstWrite)
	}
	rw.deadlines.beforeWrite(rw.sent)
	rw.ResponseWriter.WriteHeader(status)
}

// Write implements http.ResponseWriter.
func (rw *responseWriter) Write(b []byte) (int, error) {
	if !rw.started {
		rw.firstWrite = len(b)
		rw.WriteHeader(http.StatusOK)
	}
	if rw.gz != nil {
		return rw.gz.Write(b)
	}
	return rw.writeRaw(b)
}

// writeRaw sends bytes without compressing them, extending the write deadline for each chunk.
func (rw *responseWriter) writeRaw(b []byte) (int, error) {
	n := 0
	for first := true; first || n < len(b); first = false {
		rw.deadlines.beforeWrite(rw.sent)
		part, err := rw.ResponseWriter.Write(b[n:min(n+writeChunkBytes, len(b))])
		n += part
		rw.sent += int64(part)
		if err != nil {
			return n, err
		}
	}
	return n, nil
}

// fail sends an error, unless the response has already been started.
func (s *server) fail(w http.ResponseWriter, r *http.Request, err error) {
	err = wrapContextError(r.Context(), err)
	if queue.Is(err, queue.KindCanceled) && errors.Is(r.Context().Err(), context.DeadlineExceeded) {
		err = timeoutError(r.Method, err)
	}
	e := wire.ErrorOf(err)
	if rw, ok := w.(*responseWriter); ok {
		rw.code, rw.err = e.Code, err
		if rw.started {
			rw.truncated = true
			return
		}
	}
	status := e.Code.Status()
	if status == http.StatusTooManyRequests || status == http.StatusServiceUnavailable {
		w.Header().Set("Retry-After", retryAfter(err))
	}
	buf := s.buffer()
	defer s.recycle(buf)
	if encodeJSON(buf, wire.ErrorAnswer{Error: *e}) != nil {
		http.Error(w, "", http.StatusInternalServerError)
		return
	}
	h := w.Header()
	h.Del("Content-Encoding")
	h.Set("Cache-Control", "no-store")
	_ = writeBody(w, status, wire.MediaTypeJSON, buf)
}

// timeoutError returns the error for a request whose own deadline expired: the client is still connected, but a store
// did not respond. If the request changes something, its outcome is unknown.
func timeoutError(method string, err error) error {
	e := &queue.Error{
		Op: "serve", Kind: queue.KindOutcomeUnknown,
		Message: "the request timed out before a store responded; it may have taken effect", Err: err,
	}
	if method == http.MethodGet || method == http.MethodHead {
		e.Kind, e.Message = queue.KindUnavailable, "the request timed out before a store responded"
	}
	return e
}

// wrapContextError converts a plain context error to KindCanceled, and returns other errors unchanged.
func wrapContextError(ctx context.Context, err error) error {
	if _, ok := errors.AsType[*queue.Error](err); ok || ctx.Err() == nil && !errors.Is(err, context.Canceled) && !errors.Is(err, context.DeadlineExceeded) {
		return err
	}
	return &queue.Error{Op: "serve", Kind: queue.KindCanceled, Err: err}
}

func retryAfter(err error) string {
	wait := minRetryAfter
	if e, ok := errors.AsType[*queue.Error](err); ok {
		wait = max(wait, e.RetryAfter)
	}
	return fmt.Sprint(int64((wait + time.Second - 1) / time.Second))
}

// recordEntryError records an entry's error for the log and the metrics if it is a server error, which the status 200
// would otherwise hide.
func recordEntryError(w http.ResponseWriter, err error) {
	rw, ok := w.(*responseWriter)
	if ok && err != nil && rw.entryErr == nil && queue.CodeOf(err).Status() >= http.StatusInternalServerError {
		rw.entryErr = err
	}
}

// recordProduceResult records the entry errors of a produce request, and sets the headers of its response.
func (s *server) recordProduceResult(w *responseWriter, result produce.Result) {
	if s.ProducerLinger > 0 {
		w.Header().Set(wire.HeaderLinger, strconv.FormatFloat(s.ProducerLinger.Seconds(), 'f', -1, 64))
	}
	if result.Replayed {
		w.Header().Set(wire.HeaderReplayed, "true")
	}
	for i := range result.Runs {
		if run := &result.Runs[i]; run.Err != nil {
			recordEntryError(w, run.Err)
			w.send.reject(queue.CodeOf(run.Err), run.Count)
		}
	}
}

// writeBody sends a complete response.
func writeBody(w http.ResponseWriter, status int, contentType string, body *bytes.Buffer) error {
	h := w.Header()
	h.Set("Content-Type", contentType)
	h.Set("Content-Length", strconv.Itoa(body.Len()))
	h.Set("X-Content-Type-Options", "nosniff")
	w.WriteHeader(status)
	_, err := w.Write(body.Bytes())
	return err
}

// writeJSON responds with v.
func (s *server) writeJSON(w http.ResponseWriter, status int, v any) error {
	return s.writeJSONAs(w, status, wire.MediaTypeJSON, v)
}

func (s *server) writeJSONAs(w http.ResponseWriter, status int, mediaType string, v any) error {
	buf := s.buffer()
	defer s.recycle(buf)
	if err := encodeJSON(buf, v); err != nil {
		return err
	}
	if s.exceedsLimit(buf.Len()) {
		return s.responseTooLarge()
	}
	if rw, ok := w.(*responseWriter); ok {
		if err := rw.awaitDurability(nil); err != nil {
			return err
		}
	}
	_ = writeBody(w, status, mediaType, buf) // fails only if the client has disconnected
	return nil
}

func encodeJSON(buf *bytes.Buffer, v any) error {
	enc := json.NewEncoder(buf)
	enc.SetEscapeHTML(false)
	if err := enc.Encode(v); err != nil {
		return &queue.Error{Op: "encode response", Kind: queue.KindInternal, Err: err}
	}
	return nil
}

// afterChange converts an error from reading the status for a response. If the request has already made its change, the
// error must not claim that nothing was changed, or that what was just created does not exist.
func afterChange(c *requestContext, err error) error {
	switch {
	case c.Method == http.MethodGet, c.Method == http.MethodHead:
		return err
	case queue.Is(err, queue.KindNotFound):
		return nil // deleted in the meantime
	}
	return queue.Unsure(err, true)
}

// renameField replaces the field name in a service's error with the name that the request uses.
func renameField(err error, from, to string) error {
	var e *queue.Error
	if !errors.As(err, &e) || e.Field != from {
		return err
	}
	renamed := *e
	renamed.Field = to
	if rest, ok := strings.CutPrefix(e.Message, from+": "); ok {
		renamed.Message = to + ": " + rest
	}
	return &renamed
}

// trimEntryPrefix removes a prefix such as "messages[3]." from the field of an error, because it is redundant in that
// entry's result.
func trimEntryPrefix(err error, list string) error {
	var e *queue.Error
	if !errors.As(err, &e) {
		return err
	}
	rest, ok := strings.CutPrefix(e.Field, list+"[")
	if !ok {
		return err
	}
	_, field, ok := strings.Cut(rest, "].")
	if !ok {
		return err
	}
	return renameField(err, e.Field, field)
}
