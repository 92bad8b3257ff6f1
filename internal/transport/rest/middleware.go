package rest

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"runtime/debug"
	"sync"
	"time"

	"github.com/klauspost/compress/gzip"

	"github.com/spillway-mq/spillway/internal/engine/produce"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	maxRequestIDBytes = 128
	// maxLoggedBytes bounds a path in the log.
	maxLoggedBytes = 512
	// minRetryAfter is the Retry-After of errors that set none.
	minRetryAfter = time.Second
	// lingerPause is how long a caller whose body is not needed may send nothing before the connection is closed.
	lingerPause = 2 * time.Second
)

// answer is the response writer of a call, and records what was sent for log and metrics.
type answer struct {
	http.ResponseWriter
	deadlines *deadlines
	memory    share
	id        string
	token     *Token // nil if the call has none, or needs none
	status    int
	sent      int64
	code      queue.Code
	err       error
	// entry is the first server error of an entry, in a call that succeeded as a whole.
	entry   error
	started bool
	// zips has writers if the caller accepts a compressed response; zip is the one that compresses it, if it is.
	zips *sync.Pool
	zip  *gzip.Writer
	// first is the size of the first part of a response whose length was not known before.
	first int
	// cut: only a part of the response was sent.
	cut bool
	// beforeSuccess, if not nil, may add headers to a response with a status of 2xx.
	beforeSuccess func(status int)
}

// Unwrap lets http.ResponseController reach the connection.
func (a *answer) Unwrap() http.ResponseWriter { return a.ResponseWriter }

// WriteHeader implements http.ResponseWriter.
func (a *answer) WriteHeader(status int) {
	if !a.started {
		if a.beforeSuccess != nil && status < http.StatusMultipleChoices {
			a.beforeSuccess(status)
		}
		a.started, a.status = true, status
		a.compress(a.first)
	}
	a.deadlines.beforeWrite(a.sent)
	a.ResponseWriter.WriteHeader(status)
}

// Write implements http.ResponseWriter.
func (a *answer) Write(b []byte) (int, error) {
	if !a.started {
		a.first = len(b)
		a.WriteHeader(http.StatusOK)
	}
	if a.zip != nil {
		return a.zip.Write(b)
	}
	return a.send(b)
}

// send sends a part of the response as it is.
func (a *answer) send(b []byte) (int, error) {
	n := 0
	for first := true; first || n < len(b); first = false {
		a.deadlines.beforeWrite(a.sent)
		part, err := a.ResponseWriter.Write(b[n:min(n+writeBytes, len(b))])
		n += part
		a.sent += int64(part)
		if err != nil {
			return n, err
		}
	}
	return n, nil
}

// counted is a request body that counts what was read of it.
type counted struct {
	io.ReadCloser
	deadlines *deadlines
	n         int64
	ended     bool
}

// Read implements io.Reader.
func (c *counted) Read(p []byte) (int, error) {
	c.deadlines.beforeRead(c.n)
	n, err := c.ReadCloser.Read(p)
	c.n += int64(n)
	c.ended = c.ended || errors.Is(err, io.EOF)
	return n, c.deadlines.afterRead(err)
}

// linger reads on after a response that did not need the whole body: many clients send everything before they read, and
// closing the connection earlier would show them a reset in place of the response. It ends when the caller pauses, and
// after the stall timeout in any case.
func (c *counted) linger() {
	if c.ended || c.ReadCloser == http.NoBody {
		return
	}
	connection, end := c.deadlines.connection, time.Now().Add(c.deadlines.stall)
	_ = connection.Flush()
	var err error
	for buf := make([]byte, 32<<10); err == nil && time.Now().Before(end); {
		_ = connection.SetReadDeadline(time.Now().Add(lingerPause))
		_, err = c.ReadCloser.Read(buf)
	}
}

// ServeHTTP implements http.Handler.
func (s *server) ServeHTTP(w http.ResponseWriter, original *http.Request) {
	// A copy, because net/http inspects the body of its own request after the call: if that was not read to its end, it
	// closes the connection gracefully, so that the response is not lost in a reset.
	r := original.WithContext(queue.StoreCall(original.Context()))
	start := s.Clock()
	waits := newDeadlines(w, r, s.StallTimeout)
	a := &answer{ResponseWriter: w, deadlines: waits, memory: share{memory: s.memory}, id: s.requestID(r), zips: s.zipsFor(r)}
	waits.awaited = a.memory.awaited
	body := &counted{ReadCloser: http.NoBody, deadlines: waits}
	if r.Body != nil {
		body.ReadCloser = r.Body
	}
	r.Body = body
	a.Header().Set(wire.HeaderRequestID, a.id)
	known := canonical(r.URL.EscapedPath())
	defer func() {
		abort := s.recovered(a, r, recover())
		if !abort {
			_ = a.finish() // if it fails, the caller has disconnected
		}
		a.memory.release()
		s.record(a, r, Observation{
			Route: routeName(r.Pattern), Method: r.Method, Status: a.status, Code: a.code,
			Duration: s.Clock().Sub(start), Received: body.n, Sent: a.sent, EntryFailed: a.entry != nil,
		})
		if abort {
			panic(http.ErrAbortHandler)
		}
		body.linger()
	}()
	switch {
	case s.AllowHost != nil && !s.AllowHost(r.Host):
		s.refuseHost(a, r)
	case s.crossOrigin(a.Header(), r):
		a.WriteHeader(http.StatusNoContent)
	case s.SQS != nil && s.SQS.Matches(r):
		s.serveSQS(a, r)
	case s.CrossOrigin != nil && s.CrossOrigin.Check(r) != nil:
		s.fail(a, r, foreignPage())
	case !s.tokens.authenticate(a, r):
		if known {
			_, r.Pattern = s.mux.Handler(r)
		}
		a.Header().Set("WWW-Authenticate", "Bearer")
		s.fail(a, r, &queue.Error{
			Kind: queue.KindDenied, Code: queue.CodeUnauthorized, Message: "a valid bearer token is required",
		})
	case !known:
		s.noRoute(a, r)
	default:
		s.mux.ServeHTTP(a, r)
		original.Pattern = r.Pattern
	}
}

func routeName(pattern string) string {
	if pattern == "/" || pattern == "" {
		return "other"
	}
	return pattern
}

// requestID is the caller's if it is printable and not too long, or else a new one.
func (s *server) requestID(r *http.Request) string {
	id := r.Header.Get(wire.HeaderRequestID)
	if id == "" || len(id) > maxRequestIDBytes {
		return s.IDs.ID()
	}
	for _, c := range []byte(id) {
		if c <= ' ' || c > '~' {
			return s.IDs.ID()
		}
	}
	return id
}

// recovered handles a panic of a handler. The caller learns only the request id. If a part of the response has been
// sent already, abort asks for the connection to be closed, which is the only way to show that it is incomplete.
func (s *server) recovered(a *answer, r *http.Request, p any) (abort bool) {
	switch p {
	case nil:
		return false
	case http.ErrAbortHandler: // compared by identity, as net/http does
		a.code = queue.CodeCanceled
		return true
	}
	s.fail(a, r, &queue.Error{Op: "serve", Kind: queue.KindInternal, Err: fmt.Errorf("panic: %v\n%s", p, debug.Stack())})
	return a.cut
}

// fail sends an error, unless the response has already been started.
func (s *server) fail(w http.ResponseWriter, r *http.Request, err error) {
	err = canceledOr(r.Context(), err)
	if queue.Is(err, queue.KindCanceled) && errors.Is(r.Context().Err(), context.DeadlineExceeded) {
		err = outOfTime(r.Method, err)
	}
	e := wire.ErrorOf(err)
	if a, ok := w.(*answer); ok {
		a.code, a.err = e.Code, err
		if a.started {
			a.cut = true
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

// outOfTime is the error of a call that ran into its own timeout: the caller has not disconnected, but a store did not
// respond. The outcome of a call that changes something is unknown then.
func outOfTime(method string, err error) error {
	e := &queue.Error{Op: "serve", Kind: queue.KindOutcomeUnknown, Message: "the call timed out before a store responded; it may have taken effect", Err: err}
	if method == http.MethodGet || method == http.MethodHead {
		e.Kind, e.Message = queue.KindUnavailable, "the call timed out before a store responded"
	}
	return e
}

// canceledOr turns the plain errors of a context into KindCanceled.
func canceledOr(ctx context.Context, err error) error {
	var e *queue.Error
	if errors.As(err, &e) || ctx.Err() == nil && !errors.Is(err, context.Canceled) && !errors.Is(err, context.DeadlineExceeded) {
		return err
	}
	return &queue.Error{Op: "serve", Kind: queue.KindCanceled, Err: err}
}

func retryAfter(err error) string {
	wait := minRetryAfter
	var e *queue.Error
	if errors.As(err, &e) {
		wait = max(wait, e.RetryAfter)
	}
	return fmt.Sprint(int64((wait + time.Second - 1) / time.Second))
}

// record writes the log line and tells the metrics.
func (s *server) record(a *answer, r *http.Request, o Observation) {
	level := slog.LevelDebug
	switch {
	case o.Route == pathReady && o.Code == queue.CodeUnavailable:
		level = slog.LevelInfo // not an error of the server
	case o.Status >= http.StatusInternalServerError, o.EntryFailed:
		level = slog.LevelError
	case o.Status >= http.StatusBadRequest && o.Code != queue.CodeCanceled:
		level = slog.LevelInfo
	}
	if s.Observe != nil {
		s.Observe(o)
	}
	if !s.Logger.Enabled(r.Context(), level) {
		return
	}
	where := r.URL.EscapedPath() // without the query, which may hold a signature
	if len(where) > maxLoggedBytes {
		where = where[:maxLoggedBytes]
	}
	attrs := []slog.Attr{
		slog.String("request_id", a.id), slog.String("method", o.Method), slog.String("path", where),
		slog.String("route", o.Route), slog.Int("status", o.Status), slog.Duration("duration", o.Duration),
		slog.Int64("received", o.Received), slog.Int64("sent", o.Sent),
	}
	if a.token != nil && a.token.Name != "" {
		attrs = append(attrs, slog.String("token", a.token.Name))
	}
	if o.Code != "" {
		attrs = append(attrs, slog.String("code", string(o.Code)))
	}
	if a.err != nil {
		attrs = append(attrs, slog.String("error", a.err.Error()))
	}
	if a.entry != nil {
		attrs = append(attrs, slog.String("entry_code", string(queue.CodeOf(a.entry))), slog.String("entry_error", a.entry.Error()))
	}
	s.Logger.LogAttrs(context.WithoutCancel(r.Context()), level, "call", attrs...)
}

// noteEntry records an entry's error for log and metrics if it is a server error, which the status 200 of the call would
// hide.
func noteEntry(w http.ResponseWriter, err error) {
	a, ok := w.(*answer)
	if ok && err != nil && a.entry == nil && queue.CodeOf(err).Status() >= http.StatusInternalServerError {
		a.entry = err
	}
}

// noteAnswer is noteEntry for the answer of a produce call, which it marks if it is that of an earlier call.
func noteAnswer(w http.ResponseWriter, given produce.Result) {
	if given.Replayed {
		w.Header().Set(wire.HeaderReplayed, "true")
	}
	for i := range given.Runs {
		noteEntry(w, given.Runs[i].Err)
	}
}

// writeBody sends a complete response.
func writeBody(w http.ResponseWriter, status int, contentType string, body *bytes.Buffer) error {
	h := w.Header()
	h.Set("Content-Type", contentType)
	h.Set("Content-Length", fmt.Sprint(body.Len()))
	h.Set("X-Content-Type-Options", "nosniff")
	w.WriteHeader(status)
	_, err := w.Write(body.Bytes())
	return err
}
