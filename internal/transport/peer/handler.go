package peer

import (
	"context"
	"encoding/json"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/spillway-mq/spillway/internal/core/ownership"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// transferTimeout bounds how long a frozen sender can hold a connection in the middle of a body.
	transferTimeout = 10 * time.Second
	// windowSize is how many later calls of the same sender may overtake a call. A window takes 128 KiB.
	windowSize = 1 << 14
)

// Handler serves the requests below Path.
type Handler struct {
	identity Identity
	serve    ownership.Handler
	clock    queue.Clock
	nonces   nonces
	liveness liveness
}

// NewHandler returns a handler that passes authentic calls to serve. The context of a call ends when its sender gives up,
// and that of a claim also when its sender falls silent.
func NewHandler(identity Identity, serve ownership.Handler, clock queue.Clock) *Handler {
	return &Handler{
		identity: identity, serve: serve, clock: clock,
		nonces: nonces{windows: map[ownership.ServerID]*window{}}, liveness: liveness{senders: map[ownership.ServerID]*liveSender{}},
	}
}

// ServeHTTP implements http.Handler.
func (h *Handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	method := ownership.Method(strings.TrimPrefix(r.URL.Path, Path))
	secret, signature := h.identity.Secret(), r.Header.Get(headerSignature)
	connection := http.NewResponseController(w)
	_ = connection.SetReadDeadline(time.Now().Add(transferTimeout)) // if this fails, so does the read
	if status := h.authenticate(r, method, secret); status != http.StatusOK {
		reject(w, status)
		return
	}
	request, err := readBody(r.Body, r.ContentLength, signature)
	if err != nil {
		reject(w, http.StatusBadRequest)
		return
	}
	_ = connection.SetReadDeadline(time.Time{}) // the deadline would end the context of a long call

	ctx, cancel := context.WithCancel(r.Context())
	defer cancel()
	sender, _, _ := strings.Cut(r.Header.Get(headerCall), " ")
	senderCtx := h.liveness.noteCall(sender)
	if method == ownership.MethodClaim {
		defer context.AfterFunc(senderCtx, cancel)()
	}

	status := http.StatusOK
	response, err := h.serve(ctx, method, request)
	if err != nil {
		status = statusFailed
		response, _ = json.Marshal(failure{Code: queue.CodeOf(err), Message: err.Error()}) // strings cannot fail
	}
	w.Header().Set(headerSignature, responseEnvelope(status, signature).sign(secret, response))
	w.Header().Set("Content-Type", "application/octet-stream")
	w.Header().Set("Content-Length", strconv.Itoa(len(response)))
	_ = connection.SetWriteDeadline(time.Now().Add(transferTimeout))
	w.WriteHeader(status)
	_, _ = w.Write(response) // #nosec G705 -- binary data for another server, which handles a lost response
}

// authenticate examines the headers of a request. It returns 200, or a status from which the sender learns the cause.
func (h *Handler) authenticate(r *http.Request, method ownership.Method, secret []byte) (status int) {
	if len(secret) == 0 {
		return http.StatusServiceUnavailable
	}
	call := r.Header.Get(headerCall)
	if r.Method != http.MethodPost || !requestEnvelope(method, call).verify(secret, r.ContentLength, r.Header.Get(headerSignature)) {
		return http.StatusForbidden
	}
	fields := strings.Fields(call)
	if len(fields) != 4 {
		return http.StatusBadRequest
	}
	sender, recipient := fields[0], fields[1]
	sent, timeErr := strconv.ParseInt(fields[2], 10, 64)
	nonce, nonceErr := strconv.ParseUint(fields[3], 10, 64)
	now := h.clock.Millis()
	switch {
	case timeErr != nil || nonceErr != nil:
		return http.StatusBadRequest
	case recipient != h.identity.ID():
		return http.StatusMisdirectedRequest
	case now.Sub(queue.Millis(sent)).Abs() > queue.ClockSlack:
		return http.StatusPreconditionFailed
	case !h.nonces.use(sender, nonce, queue.Millis(sent), now):
		return http.StatusConflict
	}
	return http.StatusOK
}

// reject closes the connection, so that net/http responds without waiting for the body.
func reject(w http.ResponseWriter, status int) {
	w.Header().Set("Connection", "close")
	w.WriteHeader(status)
}

// nonces detects replays. Each sender numbers its calls from 1, so the memory does not depend on the rate of calls.
// Nothing has to survive a restart, after which the server has another ID.
type nonces struct {
	mu      sync.Mutex // guards the fields below
	windows map[ownership.ServerID]*window
	// pruned is the time of the latest call whose window was dropped. It still rejects those calls if the clock is set back.
	pruned queue.Millis
}

// window has a sender's highest nonce for each remainder modulo windowSize, and the time of its latest call.
type window struct {
	highest [windowSize]uint64
	latest  queue.Millis
}

// use records a nonce, and reports whether it is certain to be new.
func (n *nonces) use(sender ownership.ServerID, nonce uint64, sent, now queue.Millis) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	w := n.windows[sender]
	if w == nil {
		n.prune(now)
		w = new(window)
		n.windows[sender] = w
	}
	if sent <= n.pruned || nonce <= w.highest[nonce%windowSize] {
		return false
	}
	w.highest[nonce%windowSize] = nonce
	w.latest = max(w.latest, sent)
	return true
}

// prune drops the windows whose calls are all too old to be accepted.
func (n *nonces) prune(now queue.Millis) {
	for sender, w := range n.windows {
		if now.Sub(w.latest) > queue.ClockSlack {
			n.pruned = max(n.pruned, w.latest)
			delete(n.windows, sender)
		}
	}
}
