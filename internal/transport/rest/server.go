package rest

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"maps"
	"net/http"
	"path"
	"runtime/debug"
	"slices"
	"strings"
	"sync"

	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/internal/transport/forwarded"
	"github.com/spillway-mq/spillway/internal/transport/strictjson"
	"github.com/spillway-mq/spillway/pkg/httpapi"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// server is the handler of the API.
type server struct {
	Deps
	sys   *system.System
	ids   *queue.IDs
	clock queue.Clock

	mux    *http.ServeMux
	json   *strictjson.Decoder
	tokens keyring
	memory *memoryBudget
	bodies bodyBuffers
	// buffers holds the *bytes.Buffer of responses.
	buffers sync.Pool
	// gzipWriters holds *gzip.Writer.
	gzipWriters sync.Pool
	// guardLocks holds a mutex (a chan struct{}) for each record.Scope; see runGuarded.
	guardLocks *sync.Map
	polls      *namedPolls
	logLimits  logLimits
	// emulatorHealth has the responses to the health checks of emulators, by path. It is nil except in test mode.
	emulatorHealth map[string]string
}

// New returns the handler of the API for the services of sys.
func New(sys *system.System, d Deps) http.Handler {
	s := newServer(sys, d)
	byPath := make(map[string]map[string]*route)
	byOperation := endpoints()
	for _, r := range httpapi.Routes() {
		if byPath[r.Pattern] == nil {
			byPath[r.Pattern] = make(map[string]*route)
		}
		byPath[r.Pattern][r.Method] = &route{r, byOperation[r.Operation]}
	}
	for pattern, methods := range byPath {
		s.mux.Handle(pattern, s.dispatch(methods))
	}
	s.mux.HandleFunc(pathPprof, s.pprof)
	s.mux.HandleFunc(strings.TrimSuffix(pathPprof, "/"), s.noRoute)
	s.mux.HandleFunc(pathObjects, s.object)
	s.mux.HandleFunc(strings.TrimSuffix(pathObjects, "/"), s.noRoute)
	if d.TestMode != nil {
		s.addTestRoutes()
	}
	return s
}

// NewWithoutRoutes returns a handler that serves d.SQS but no route of the native API. A program that never calls New
// does not link those routes, or the services that only they use.
func NewWithoutRoutes(sys *system.System, d Deps) http.Handler { return newServer(sys, d) }

func newServer(sys *system.System, d Deps) *server {
	_, ids, clock, logger := sys.Shared()
	d.Logger = cmp.Or(d.Logger, logger)
	if d.StallTimeout == 0 {
		d.StallTimeout = DefaultStallTimeout
	}
	s := &server{
		Deps: d, sys: sys, ids: ids, clock: clock, mux: http.NewServeMux(), tokens: newKeyring(&d),
		json:        strictjson.New(strictjson.Limits{Depth: queue.MaxJSONDepth, Items: queue.MaxBatchRecords}),
		memory:      newMemoryBudget(d.BodyBytes, debug.FreeOSMemory),
		buffers:     sync.Pool{New: func() any { return new(bytes.Buffer) }},
		gzipWriters: sync.Pool{New: newGzipWriter},
		guardLocks:  new(sync.Map),
		polls:       new(namedPolls),
		logLimits:   newLogLimits(clock),
	}
	if previous, ok := d.Replaces.(*server); ok {
		s.memory, s.guardLocks, s.polls, s.logLimits = previous.memory, previous.guardLocks, previous.polls, previous.logLimits
		s.Replaces = nil // cleared, or each handler would keep all earlier ones alive
	}
	s.mux.HandleFunc("/", s.noRoute)
	return s
}

// ServeHTTP implements http.Handler.
func (s *server) ServeHTTP(w http.ResponseWriter, original *http.Request) {
	// Work on a copy, because net/http inspects the body of its own request afterwards. If that body was not read to
	// its end, net/http closes the connection gracefully, so that the response is not lost in a reset.
	r := original.WithContext(queue.StoreCall(original.Context()))
	start := s.clock()
	timeouts := newDeadlines(w, r, s.StallTimeout)
	rw := &responseWriter{
		ResponseWriter: w, deadlines: timeouts, memory: reservation{memoryBudget: s.memory, request: r},
		requestID: s.requestID(r), gzipWriters: s.gzipWritersFor(r),
	}
	timeouts.contended = rw.memory.contended
	body := &countingBody{ReadCloser: http.NoBody, deadlines: timeouts}
	if r.Body != nil {
		body.ReadCloser = r.Body
	}
	r.Body = body
	if r.ContentLength < 0 && r.ProtoMajor == 1 {
		rw.chunked = body
	}
	rw.Header().Set(wire.HeaderRequestID, rw.requestID)
	if s.Deployment != "" {
		rw.Header().Set(wire.HeaderDeployment, s.Deployment)
	}
	s.announceServer(rw.Header())
	canonical := isCanonicalPath(r.URL.EscapedPath())
	defer func() {
		abort := s.handlePanic(rw, r, recover())
		if !abort {
			_ = rw.finish() // fails only if the client has disconnected
		}
		rw.memory.release()
		s.logChange(rw, r)
		s.record(rw, r, Observation{
			Route: routeName(r.Pattern), Method: r.Method, Status: rw.status, Code: rw.code,
			Duration: s.clock().Sub(start), Received: body.n, Sent: rw.sent, EntryFailed: rw.entryErr != nil,
			RejectedSends: rw.send.counts(rw.code),
		})
		if abort {
			panic(http.ErrAbortHandler)
		}
		body.drain()
	}()
	switch {
	case s.AllowHost != nil && !s.AllowHost(r.Host):
		s.rejectHost(rw, r)
	case s.setCORSHeaders(rw.Header(), r):
		rw.WriteHeader(http.StatusNoContent)
	case s.isForOtherDeployment(r):
		// Before authentication, because another deployment usually has other tokens, and 401 would hide the real mistake.
		s.fail(rw, r, &queue.Error{
			Kind: queue.KindInvalid, Code: queue.CodeWrongDeployment,
			Message: "the request is for another deployment; this server belongs to deployment " + s.Deployment,
		})
	case s.isEmulatorHealthCheck(r):
		s.serveEmulatorHealth(rw, r)
	case s.SQS != nil && s.SQS.Matches(r):
		s.serveSQS(rw, r)
	case s.Console != nil && s.Console.Matches(r):
		s.Console.ServeHTTP(rw, r)
	case s.CrossOrigin != nil && s.CrossOrigin.Check(r) != nil && !s.isFromConsole(r):
		s.fail(rw, r, crossOriginError())
	case !s.tokens.authenticate(rw, r):
		rw.unauthenticated = true
		if canonical {
			_, r.Pattern = s.mux.Handler(r)
		}
		rw.Header().Set("WWW-Authenticate", "Bearer")
		if acceptsBasicAuth(r) { // some HTTP libraries send their credentials only after this challenge
			rw.Header().Set("WWW-Authenticate", `Basic realm="spillway"`)
			rw.Header().Add("WWW-Authenticate", "Bearer")
		}
		s.fail(rw, r, &queue.Error{
			Kind: queue.KindDenied, Code: queue.CodeUnauthorized, Message: "a valid bearer token is required",
		})
	case !canonical:
		s.noRoute(rw, r)
	default:
		s.mux.ServeHTTP(rw, r)
		original.Pattern = r.Pattern
	}
}

func (s *server) isForOtherDeployment(r *http.Request) bool {
	wanted := r.Header.Get(wire.HeaderDeployment)
	return wanted != "" && s.Deployment != "" && wanted != s.Deployment
}

func routeName(pattern string) string {
	if pattern == "/" || pattern == "" {
		return "other"
	}
	return pattern
}

// requestID returns the client's request ID if it is printable and not too long, and otherwise a new one.
func (s *server) requestID(r *http.Request) string {
	id := r.Header.Get(wire.HeaderRequestID)
	if id == "" || len(id) > maxRequestIDBytes {
		return s.ids.ID()
	}
	for _, c := range []byte(id) {
		if c <= ' ' || c > '~' {
			return s.ids.ID()
		}
	}
	return id
}

// handlePanic responds to the value recovered from a handler, if any. The client learns only the request ID. If part of
// the response has been sent, abort is true: closing the connection is the only way to show that the response is
// incomplete.
func (s *server) handlePanic(rw *responseWriter, r *http.Request, p any) (abort bool) {
	switch p {
	case nil:
		return false
	case http.ErrAbortHandler: // compared by identity, as net/http does
		rw.code = queue.CodeCanceled
		return true
	}
	s.fail(rw, r, &queue.Error{Op: "serve", Kind: queue.KindInternal, Err: fmt.Errorf("panic: %v\n%s", p, debug.Stack())})
	return rw.truncated
}

// record reports a finished request to the metrics and the log.
func (s *server) record(rw *responseWriter, r *http.Request, o Observation) {
	s.logOmittedRejections(r.Context())
	repeated := s.logLimits.isRepeatedRefusal(o.Route, cmp.Or(rw.err, rw.entryErr)) || s.logLimits.isExcessRejection(rw, r)
	level := slog.LevelDebug
	switch {
	case repeated: // stays at Debug
	case o.Route == pathReady && o.Code == queue.CodeUnavailable:
		level = slog.LevelInfo // expected while the server starts or stops
	case o.Status >= http.StatusInternalServerError, o.EntryFailed:
		level = slog.LevelError
	case o.Status >= http.StatusBadRequest && o.Code != queue.CodeCanceled, s.logLimits.hasNewRejection(&rw.send):
		level = slog.LevelInfo
	}
	if s.Observe != nil {
		s.Observe(o)
	}
	if !s.Logger.Enabled(r.Context(), level) {
		return
	}
	logged := r.URL.EscapedPath() // without the query, which may hold a signature
	if len(logged) > maxLoggedBytes {
		logged = logged[:maxLoggedBytes]
	}
	attrs := []slog.Attr{
		slog.String("request_id", rw.requestID), slog.String("method", o.Method), slog.String("path", logged),
		slog.String("route", o.Route), slog.Int("status", o.Status), slog.Duration("duration", o.Duration),
		slog.Int64("received", o.Received), slog.Int64("sent", o.Sent),
	}
	if rw.token != nil && rw.token.Name != "" {
		attrs = append(attrs, slog.String("token", rw.token.Name))
	}
	if o.Code != "" {
		attrs = append(attrs, slog.String("code", string(o.Code)))
	}
	if rw.err != nil {
		attrs = append(attrs, slog.String("error", rw.err.Error()))
	}
	if rw.entryErr != nil {
		attrs = append(attrs, slog.String("entry_code", string(queue.CodeOf(rw.entryErr))), slog.String("entry_error", rw.entryErr.Error()))
	}
	attrs = append(attrs, rw.send.logAttrs()...)
	attrs = append(attrs, slog.String("address", forwarded.ClientAddress(r)))
	s.Logger.LogAttrs(context.WithoutCancel(r.Context()), level, "request", attrs...)
}

// dispatch selects the route of a path by method. The mux could, but its 405 would not have the API's error format.
func (s *server) dispatch(methods map[string]*route) http.Handler {
	allowed := slices.Sorted(maps.Keys(methods))
	if methods[http.MethodGet] != nil {
		allowed = append(allowed, http.MethodHead)
	}
	allow := strings.Join(allowed, ", ")
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		method := r.Method
		if method == http.MethodHead {
			method = http.MethodGet // net/http drops the body
		}
		route := methods[method]
		if route == nil {
			w.Header().Set("Allow", allow)
			s.fail(w, r, &queue.Error{
				Kind: queue.KindInvalid, Code: queue.CodeMethodNotAllowed, Subject: r.Method,
				Message: "the path supports only " + allow,
			})
			return
		}
		if err := s.serve(route, w, r); err != nil {
			s.fail(w, r, err)
		}
	})
}

// isCanonicalPath reports whether the mux accepts the path as it is. The mux would redirect any other, which API
// clients do not expect.
func isCanonicalPath(escaped string) bool {
	if escaped == "" || escaped[0] != '/' {
		return false
	}
	clean := path.Clean(escaped)
	return escaped == clean || clean != "/" && escaped == clean+"/"
}

func (s *server) noRoute(w http.ResponseWriter, r *http.Request) {
	message := "no such path in the API"
	if strings.Index(r.URL.Path, "/v1/") > 1 {
		message += "; if a proxy passes on a path prefix, name it in spillway serve --public-url"
	}
	if slices.Contains(resetPaths(), r.URL.Path) {
		message += "; only a server that was started with spillway serve --test-mode can be reset"
	}
	if strings.Contains(r.Header.Get("Authorization"), "/s3/aws4_request") {
		rejectS3(w)
		return
	}
	s.fail(w, r, &queue.Error{Kind: queue.KindNotFound, Code: queue.CodeRouteNotFound, Message: message})
}

// rejectHost responds to a request whose Host header Deps.AllowHost rejects, in the error format of the API that it
// addresses.
func (s *server) rejectHost(rw *responseWriter, r *http.Request) {
	err := &queue.Error{
		Kind: queue.KindDenied, Code: queue.CodeForbidden,
		Message: fmt.Sprintf("the host %.255q is not allowed, as a protection against DNS rebinding; if it is this server's name, add it with spillway serve --allow-host",
			r.Host),
	}
	if s.SQS == nil || !s.SQS.Matches(r) {
		s.fail(rw, r, err)
		return
	}
	o := s.SQS.Serve(&Exchange{Writer: rw, Request: r, RequestID: rw.requestID, Rejection: err, s: s})
	r.Pattern, rw.code, rw.err = o.Route, o.Code, err
}

// anyOrigin in Deps.Origins allows every origin.
const anyOrigin = "*"

// setCORSHeaders sets the CORS headers if the request comes from an allowed origin. It reports whether the request is a
// preflight, which carries no credentials and needs no further handling.
//
// All headers are allowed and exposed. Gateways that need explicit lists use wire.RequestHeaders and
// wire.ResponseHeaders.
func (s *server) setCORSHeaders(h http.Header, r *http.Request) (preflight bool) {
	if len(s.Origins) == 0 {
		return false
	}
	h.Add("Vary", "Origin")
	origin := r.Header.Get("Origin")
	allowed := func(pattern string) bool { return pattern == anyOrigin || strings.EqualFold(pattern, origin) }
	if origin == "" || !slices.ContainsFunc(s.Origins, allowed) {
		return false
	}
	h.Set("Access-Control-Allow-Origin", origin)
	h.Set("Access-Control-Expose-Headers", "*")
	if r.Method != http.MethodOptions || r.Header.Get("Access-Control-Request-Method") == "" {
		return false
	}
	h.Set("Access-Control-Allow-Methods", strings.Join(append(httpapi.Methods(), http.MethodHead), ", "))
	h.Set("Access-Control-Allow-Headers", r.Header.Get("Access-Control-Request-Headers")) // "*" would exclude Authorization
	h.Set("Access-Control-Max-Age", "7200")                                               // seconds; the maximum that browsers honor
	return true
}
