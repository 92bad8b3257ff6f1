package host

import (
	"net/http"

	"github.com/spillway-mq/spillway/internal/transport/rest"
)

// OnlySQS returns an API that serves only SQS and SNS requests. Neither API Gateway nor the function URL authorizes them, and
// both also pass on paths of the native API, so every other request must be rejected.
func (h *Host) OnlySQS(sqs rest.SQS) *API {
	handler := rest.NewWithoutRoutes(h.System, h.restDeps(sqs))
	return &API{Host: h, onlySQS: true, handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !sqs.Matches(r) {
			http.NotFound(w, r)
			return
		}
		r.Host = r.Header.Get("Host") // the signature covers this value
		handler.ServeHTTP(w, r)
	})}
}
