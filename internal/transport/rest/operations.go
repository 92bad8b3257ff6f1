package rest

import (
	"net/http"

	"github.com/spillway-mq/spillway/pkg/queue"
)

const mediaTypeYAML = "application/yaml"

func (s *server) health(c *call) error {
	return s.writeJSON(c.w, http.StatusOK, map[string]string{"status": "ok"})
}

func (s *server) ready(c *call) error {
	if s.Ready != nil {
		if err := s.Ready(c.Context()); err != nil {
			return &queue.Error{Op: "ready", Kind: queue.KindUnavailable, Message: "the server is not ready", Err: err}
		}
	}
	return s.writeJSON(c.w, http.StatusOK, map[string]string{"status": "ready"})
}

func (s *server) metrics(c *call) error { return s.optional(c, s.Metrics) }

func (s *server) check(c *call) error { return s.optional(c, s.Check) }

func (s *server) backup(c *call) error {
	if s.Backup == nil {
		return s.optional(c, nil)
	}
	return s.Backup(c.w, c.Request)
}

// optional leaves a call to a handler that the server may not have.
func (s *server) optional(c *call, h http.Handler) error {
	if h == nil {
		s.noRoute(c.w, c.Request)
		return nil
	}
	h.ServeHTTP(c.w, c.Request)
	return nil
}

func (s *server) spec(c *call) error {
	buf := s.buffer()
	defer s.recycle(buf)
	buf.Write(s.Spec)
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
