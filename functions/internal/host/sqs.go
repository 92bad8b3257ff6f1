package host

import (
	"net/http"

	"github.com/spillway-mq/spillway/internal/transport/rest"
)

// OnlySQS makes the host serve the SQS API and nothing else: nobody has checked the callers of its routes, and /{account}/{queue} also
// matches paths of the own API.
func (h *Host) OnlySQS(sqs rest.SQS) *API {
	both := h.newHandler(sqs)
	return &API{h, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !sqs.Matches(r) {
			http.NotFound(w, r)
			return
		}
		r.Host = r.Header.Get("Host") // as it was signed
		both.ServeHTTP(w, r)
	})}
}
