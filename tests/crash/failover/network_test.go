//go:build postgres

package failover

import (
	"bytes"
	"context"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"path"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/core/ownership"
	"github.com/spillway-mq/spillway/tests/support/features"
	"github.com/spillway-mq/spillway/tests/support/history"
	"github.com/spillway-mq/spillway/tests/support/process"
)

// peerNetwork carries the calls between servers. Each server advertises the address of a proxy instead of its own.
type peerNetwork struct {
	mu sync.Mutex // guards the fields below
	// rule, unless nil, chooses the fault of each call.
	rule func(peerCall) callFault
	// served counts the calls that their recipients have served, by fault and method.
	served map[callKind]int
	// failedClaims holds the start of each forwarded claim whose sender got no response.
	failedClaims []time.Time
}

func newPeerNetwork() *peerNetwork { return &peerNetwork{served: make(map[callKind]int)} }

// peerCall describes a call from one server to another.
type peerCall struct {
	from, to  ownership.ServerID
	recipient *process.Server
	method    ownership.Method
}

type callKind struct {
	method ownership.Method
	fault  callFault
}

type callFault string

const (
	noFault callFault = "none"
	// dropRequest lets the sender time out.
	dropRequest callFault = "request dropped"
	// dropResponse closes the sender's connection after the recipient has served the call.
	dropResponse callFault = "response dropped"
	// deliverLate delivers the call once its sender has given up, so that both do the work at once.
	deliverLate callFault = "late"
)

// newServer returns a server that the others reach through the network.
func (n *peerNetwork) newServer(t *testing.T, binary, databaseURL string) *process.Server {
	proxy := httptest.NewUnstartedServer(nil)
	t.Cleanup(proxy.Close)
	args := process.PostgresArgs(databaseURL, "--advertise-url", "http://"+proxy.Listener.Addr().String())
	s := process.NewWith(t, process.Options{Binary: binary, Env: []string{features.WebhookEnv}, Args: args})
	proxy.Config.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		began := time.Now()
		responded := n.relay(t.Context(), w, r, s) && r.Context().Err() == nil
		if !responded && path.Base(r.URL.Path) == string(ownership.MethodClaim) {
			n.mu.Lock()
			n.failedClaims = append(n.failedClaims, began)
			n.mu.Unlock()
		}
		if !responded {
			panic(http.ErrAbortHandler)
		}
	})
	proxy.Start()
	return s
}

// relay passes a call on, and reports whether it has written a response. The recipient does not learn that the sender
// has given up, so a frozen one still serves the call when it resumes.
func (n *peerNetwork) relay(ctx context.Context, w http.ResponseWriter, r *http.Request, recipient *process.Server) bool {
	body, err := io.ReadAll(r.Body)
	ids := strings.Fields(r.Header.Get("Spillway-Call"))
	if err != nil || len(ids) < 2 {
		return false
	}
	call := peerCall{from: ids[0], to: ids[1], recipient: recipient, method: ownership.Method(path.Base(r.URL.Path))}
	fault := n.faultOf(call)
	if fault == dropRequest || fault == deliverLate {
		<-r.Context().Done()
	}
	request, err := http.NewRequestWithContext(ctx, r.Method, recipient.URL()+r.URL.Path, bytes.NewReader(body))
	if err != nil || fault == dropRequest {
		return false
	}
	request.Header = r.Header
	response, err := recipient.Pool.RoundTrip(request)
	if err != nil {
		return false
	}
	defer response.Body.Close() //nolint:errcheck // the body is only read
	if response.StatusCode == http.StatusOK {
		n.mu.Lock()
		n.served[callKind{call.method, fault}]++
		n.mu.Unlock()
	}
	if fault != noFault {
		return false
	}
	maps.Copy(w.Header(), response.Header)
	w.WriteHeader(response.StatusCode)
	_, err = io.Copy(w, response.Body)
	return err == nil
}

func (n *peerNetwork) faultOf(call peerCall) callFault {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.rule == nil {
		return noFault
	}
	return n.rule(call)
}

func (n *peerNetwork) setRule(rule func(peerCall) callFault) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.rule = rule
}

// claimOutages returns the moments of the failed forwarded claims, in a history whose current time is now. The owner may
// write such a claim after its sender has looked for it. It then counts as a delivery, although the client saw no error.
func (n *peerNetwork) claimOutages(now time.Duration) (outages []history.Span) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, began := range n.failedClaims {
		at := now - time.Since(began)
		outages = append(outages, history.Span{Call: at - clockTolerance, Return: at + clockTolerance})
	}
	return outages
}

func (n *peerNetwork) servedCalls() map[callKind]int {
	n.mu.Lock()
	defer n.mu.Unlock()
	return maps.Clone(n.served)
}
