// Package consoleproxy serves the web console on the operator's machine, and forwards its API requests with the
// operator's credentials. A browser cannot sign requests for API Gateway or a function URL itself.
//
// The proxy lends those credentials to whoever can reach its port, which includes other users of the machine and every
// open web page. API requests therefore need a secret, and must come from the console's own origin.
package consoleproxy

import (
	"crypto/rand"
	"crypto/subtle"
	"encoding/json"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/console"
	"github.com/spillway-mq/spillway/internal/server"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Options configure a Proxy.
type Options struct {
	// Endpoint is the URL of the API, without a final slash.
	Endpoint string
	// Client supplies Token or Signer, TLS and UserAgent. Its other fields are ignored.
	Client client.Options
	// Timeout limits each request, in addition to the wait of a long poll.
	Timeout time.Duration
	// ReadOnly rejects the operations that the right read does not permit.
	ReadOnly bool
}

// Proxy is the handler of spillway console. It is safe for concurrent use.
type Proxy struct {
	options   Options
	secret    string
	page      *console.Handler
	routes    *http.ServeMux
	transport *http.Transport
}

// New returns a proxy with a new random secret.
func New(o Options) *Proxy {
	p := &Proxy{
		options: o, secret: rand.Text(), page: console.New(), routes: http.NewServeMux(),
		transport: &http.Transport{Proxy: http.ProxyFromEnvironment, TLSClientConfig: o.Client.TLS, IdleConnTimeout: 45 * time.Second},
	}
	for _, route := range httpapi.Routes() {
		if strings.HasPrefix(route.Pattern, "/v1/") {
			p.routes.HandleFunc(route.Method+" "+route.Pattern, func(w http.ResponseWriter, r *http.Request) {
				if err := p.forward(w, r, route); err != nil {
					fail(w, err)
				}
			})
		}
	}
	p.routes.HandleFunc("/", func(w http.ResponseWriter, _ *http.Request) {
		fail(w, &queue.Error{Kind: queue.KindNotFound, Code: queue.CodeRouteNotFound, Message: "spillway console forwards no such request"})
	})
	return p
}

// URL returns the address to open in a browser if the proxy listens on addr. The secret is in the fragment, which
// browsers never send.
func (p *Proxy) URL(addr net.Addr) string {
	return "http://" + addr.String() + console.Path + "#secret=" + p.secret
}

// ServeHTTP implements http.Handler.
func (p *Proxy) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Cache-Control", "no-store")
	w.Header().Set("X-Content-Type-Options", "nosniff")
	switch {
	case !server.IsLoopback((&url.URL{Host: r.Host}).Hostname()): // any other name could be DNS rebinding
		fail(w, forbidden("spillway console accepts only a loopback address or localhost as the host"))
	case p.page.Matches(r):
		p.page.ServeHTTP(w, r)
	case isDownload(r):
		if err := p.forwardDownload(w, r); err != nil {
			fail(w, err)
		}
	case !isSameOrigin(r):
		fail(w, forbidden("spillway console accepts requests only from its own page"))
	case subtle.ConstantTimeCompare([]byte(r.Header.Get("Authorization")), []byte("Bearer "+p.secret)) != 1:
		w.Header().Set("WWW-Authenticate", "Bearer")
		fail(w, &queue.Error{
			Kind: queue.KindDenied, Code: queue.CodeUnauthorized,
			Message: "open the address that spillway console has printed; its secret changes with each start",
		})
	default:
		p.routes.ServeHTTP(w, r)
	}
}

// isSameOrigin also covers GET, unlike http.CrossOriginProtection. A client that is not a browser sends neither header.
func isSameOrigin(r *http.Request) bool {
	origin, site := r.Header.Get("Origin"), r.Header.Get("Sec-Fetch-Site")
	return (origin == "" || origin == "http://"+r.Host) && (site == "" || site == "same-origin")
}

func changesNothing(route httpapi.Route) bool {
	return slices.Contains(route.Rights, httpapi.RightRead)
}

// limitToReading removes from the caller's identity what Options.ReadOnly rejects, so that the page offers no actions.
func limitToReading(identity *wire.Identity) {
	identity.Rights, identity.Operations = readingPart(identity.Operations)
	if len(identity.Grants) > 0 {
		identity.Rights, identity.Prefixes = []string{}, nil // that right may hold for only some of the topics
	}
	for i := range identity.Grants {
		g := &identity.Grants[i]
		g.Rights, g.Operations = readingPart(g.Operations)
	}
}

// readingPart returns the operations that change nothing, and the right that describes them.
func readingPart(operations []string) (rights, reading []string) {
	routes := httpapi.Routes()
	reading = slices.DeleteFunc(operations, func(operation string) bool {
		return !slices.ContainsFunc(routes, func(r httpapi.Route) bool { return r.Operation == operation && changesNothing(r) })
	})
	if slices.Contains(reading, "peek") {
		return []string{string(httpapi.RightRead)}, reading
	}
	return []string{string(httpapi.RightMonitor)}, reading
}

func forbidden(message string) error {
	return &queue.Error{Kind: queue.KindDenied, Code: queue.CodeForbidden, Message: message}
}

// fail responds with an error in the API's format.
func fail(w http.ResponseWriter, err error) {
	e := wire.ErrorOf(err)
	writeJSON(w, e.Code.Status(), wire.ErrorAnswer{Error: *e})
}

func writeJSON(w http.ResponseWriter, status int, v any) {
	w.Header().Set("Content-Type", wire.MediaTypeJSON)
	w.WriteHeader(status)
	_ = json.NewEncoder(w).Encode(v) // fails only if the browser has disconnected
}
