package rest

import (
	"fmt"
	"net/http"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// refuseHost responds to a request whose Host header Deps.AllowHost rejects, in the error format of the API that it is for.
func (s *server) refuseHost(a *answer, r *http.Request) {
	err := &queue.Error{
		Kind: queue.KindDenied, Code: queue.CodeForbidden,
		Message: fmt.Sprintf("the host %.255q is not allowed, as a protection against DNS rebinding; if it is this server's name, add it with spillway serve --allow-host", r.Host),
	}
	if s.SQS == nil || !s.SQS.Matches(r) {
		s.fail(a, r, err)
		return
	}
	o := s.SQS.Serve(&Exchange{Writer: a, Request: r, RequestID: a.id, Rejection: err, s: s})
	r.Pattern, a.code, a.err = o.Route, o.Code, err
}
