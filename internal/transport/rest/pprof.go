package rest

import (
	"net/http"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// pathPprof is the path below which Deps.Pprof is served. It is Go's convention, and not a route of the API.
const pathPprof = "/debug/pprof/"

// pprof serves profiles to the operator. They concern all topics, so a token needs RightAdmin and must have no prefixes.
func (s *server) pprof(w http.ResponseWriter, r *http.Request) {
	if token := w.(*responseWriter).token; token != nil {
		if err := token.authorizeName(allTopics); err != nil {
			s.fail(w, r, err)
			return
		}
	}
	if s.Pprof == nil {
		s.fail(w, r, &queue.Error{Kind: queue.KindNotFound, Code: queue.CodeRouteNotFound, Message: "profiling is off; see spillway serve --pprof"})
		return
	}
	if err := s.Pprof(w, r); err != nil {
		s.fail(w, r, err)
	}
}
