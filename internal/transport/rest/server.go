package rest

import (
	"bytes"
	"cmp"
	"log/slog"
	"maps"
	"net/http"
	"path"
	"runtime/debug"
	"slices"
	"strings"
	"sync"

	"github.com/spillway-mq/spillway/docs"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/internal/transport/strictjson"
	"github.com/spillway-mq/spillway/pkg/httpapi"
	"github.com/spillway-mq/spillway/pkg/queue"
)

type server struct {
	Deps
	mux    *http.ServeMux
	json   *strictjson.Decoder
	tokens keyring
	memory *memory
	// buffers holds *bytes.Buffer of at most maxPooledBytes.
	buffers sync.Pool
	// zips holds *gzip.Writer.
	zips sync.Pool
	// guardLocks holds a semaphore (chan struct{}) for each meta.Scope; see admit.
	guardLocks sync.Map
}

// maxPooledBytes keeps the buffers of large calls out of the pool.
const maxPooledBytes = 1 << 20

// New returns the handler of the API for the services of sys.
func New(sys *system.System, d Deps) http.Handler {
	d.Topics, d.Streams, d.Queues, d.Subscriptions, d.Relations = sys.Topics, sys.Topics, sys.Topics, sys.Topics, sys.Topics
	d.Produce, d.Consume, d.Reading, d.Schedules, d.Redrives = sys.Produce, sys.Consume, sys.Consume, sys.Schedules, sys.Redrive
	d.Delayed, d.Scale, d.Triggers, d.Groups, d.Following = sys.Delay, sys.Scale, sys.Triggers, sys.Readers, sys.Readers
	_, ids, clock, logger := sys.Shared()
	d.IDs, d.Clock, d.Logger, d.Spec = ids, clock, cmp.Or(d.Logger, logger), docs.OpenAPI
	return newHandler(d)
}

func newHandler(d Deps) http.Handler {
	if d.Logger == nil {
		d.Logger = slog.New(slog.DiscardHandler)
	}
	if d.StallTimeout == 0 {
		d.StallTimeout = DefaultStallTimeout
	}
	s := &server{
		Deps: d, mux: http.NewServeMux(), tokens: newKeyring(&d),
		json:    strictjson.New(strictjson.Limits{Depth: queue.MaxJSONDepth, Items: queue.MaxBatchRecords}),
		memory:  newMemory(d.BodyBytes, debug.FreeOSMemory),
		buffers: sync.Pool{New: func() any { return new(bytes.Buffer) }},
		zips:    sync.Pool{New: newZip},
	}
	if previous, ok := d.Replaces.(*server); ok {
		s.memory, s.Replaces = previous.memory, nil // or every handler would keep all earlier ones alive
	}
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
	s.mux.HandleFunc(pathObjects, s.object)
	s.mux.HandleFunc(strings.TrimSuffix(pathObjects, "/"), s.noRoute)
	s.mux.HandleFunc("/", s.noRoute)
	return s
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

// canonical reports whether the mux accepts the path as it is, and would not redirect, which API clients do not expect.
func canonical(escaped string) bool {
	if escaped == "" || escaped[0] != '/' {
		return false
	}
	clean := path.Clean(escaped)
	return escaped == clean || clean != "/" && escaped == clean+"/"
}

func (s *server) noRoute(w http.ResponseWriter, r *http.Request) {
	s.fail(w, r, &queue.Error{Kind: queue.KindNotFound, Code: queue.CodeRouteNotFound, Message: "no such path in the API"})
}

func (s *server) buffer() *bytes.Buffer { return s.buffers.Get().(*bytes.Buffer) }

func (s *server) recycle(b *bytes.Buffer) {
	if b.Cap() <= maxPooledBytes {
		b.Reset()
		s.buffers.Put(b)
	}
}
