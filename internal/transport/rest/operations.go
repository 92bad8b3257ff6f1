package rest

import (
	"net/http"
	"sync"

	"github.com/spillway-mq/spillway/docs"
	"github.com/spillway-mq/spillway/internal/lib/manual"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const mediaTypeYAML = "application/yaml"

func (s *server) health(c *requestContext) error {
	return s.writeJSON(c.w, http.StatusOK, map[string]string{"status": "ok"})
}

func (s *server) ready(c *requestContext) error {
	if s.Ready != nil {
		if err := s.Ready(c.Context()); err != nil {
			return &queue.Error{Op: "ready", Kind: queue.KindUnavailable, Message: "the server is not ready", Err: err}
		}
	}
	return s.writeJSON(c.w, http.StatusOK, map[string]string{"status": "ready"})
}

func (s *server) metrics(c *requestContext) error { return s.serveOptional(c, s.Metrics) }

func (s *server) check(c *requestContext) error { return s.serveOptional(c, s.Check) }

func (s *server) backup(c *requestContext) error {
	if s.Backup == nil {
		return s.serveOptional(c, nil)
	}
	return s.Backup(c.w, c.Request)
}

// serveOptional passes the request to h, or responds with 404 if h is nil.
func (s *server) serveOptional(c *requestContext, h http.Handler) error {
	if h == nil {
		s.noRoute(c.w, c.Request)
		return nil
	}
	h.ServeHTTP(c.w, c.Request)
	return nil
}

// servedSpec returns the OpenAPI document with this build's addresses of the manual.
var servedSpec = sync.OnceValue(func() string { return manual.Resolve(string(docs.OpenAPI), manual.Version()) })

func (s *server) spec(c *requestContext) error {
	buf := s.buffer()
	defer s.recycle(buf)
	buf.WriteString(servedSpec())
	return writeBody(c.w, http.StatusOK, mediaTypeYAML, buf)
}

// object serves presigned URLs, which are authorized by their signature and not by the token.
func (s *server) object(w http.ResponseWriter, r *http.Request) {
	if s.Objects == nil {
		s.noRoute(w, r)
		return
	}
	s.Objects.ServeHTTP(w, r)
}
