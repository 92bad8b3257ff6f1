package host

import (
	"net/http"

	"github.com/spillway-mq/spillway/internal/transport/rest"
)

// OnlySQS returns an API that serves only SQS requests. API Gateway does not authorize the SQS routes, and
// /{account}/{queue} also matches paths of the native API, so every other request must be rejected.
func (h *Host) OnlySQS(sqs rest.SQS) *API {
	both := h.newHandler(sqs)
	return &API{h, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !sqs.Matches(r) {
			http.NotFound(w, r)
			return
		}
		r.Host = r.Header.Get("Host") // the signature covers this value
		both.ServeHTTP(w, r)
	})}
}
