package server

import (
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"sync"

	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/internal/transport/sqsauth"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// DefaultListen is where a server listens unless told otherwise.
const DefaultListen = "127.0.0.1:8080"

// Access is where a server listens, and who may call it.
type Access struct {
	// Listen is host and port; port 0 takes a free one. An address that is not a loopback one is refused
	// without a token, Keys or Insecure.
	Listen string
	// Token and Tokens are as in rest.Deps.
	Token  string
	Tokens []rest.Token
	TLS    TLS
	// Keys may call the SQS API.
	Keys sqsauth.Keys
	// Insecure confirms that access is restricted some other way, by a firewall or a proxy.
	Insecure bool
	// Origins are the web pages that may call, such as "https://example.com", or "*" for all.
	Origins []string
	// Hosts are further names that requests may have in their Host header: "queue.example.com", "*.example.com", or "*" for all.
	// The header is checked if there are any, and on a server that has neither a token, Keys nor Insecure.
	Hosts []string
}

// Validate returns an Invalid error if other machines could call the server without a token, an origin or host is malformed, or the
// certificate cannot be used. Start calls it, too; callers with something to open before do so first.
func (a Access) Validate() error {
	if _, err := a.TLS.open(slog.New(slog.DiscardHandler)); err != nil {
		return err
	}
	for _, origin := range a.Origins {
		u, err := url.Parse(origin)
		if origin != "*" && (err != nil || u.Scheme == "" || u.Host == "" || origin != u.Scheme+"://"+u.Host) {
			return queue.Invalid("cors-origin", nil, "%q must be * or an origin, as in https://example.com, without a path", origin)
		}
	}
	if err := validateHosts(a.Hosts); err != nil {
		return err
	}
	host, _, err := net.SplitHostPort(a.Listen)
	if err != nil {
		return queue.Invalid("listen", nil, "must be host:port, as in %s", DefaultListen)
	}
	if isLoopback(host) || a.guarded() || len(a.Keys) > 0 || a.Insecure {
		return nil
	}
	return queue.Invalid("listen", nil,
		"%s can be reached from other machines: set a bearer token (--token-file), or confirm that access is restricted some other way (--insecure)", a.Listen)
}

func (a Access) guarded() bool { return a.Token != "" || len(a.Tokens) > 0 }

// crossOrigin refuses calls of web pages without leave. With a token it is not necessary, as pages do not have that.
func (a Access) crossOrigin() *http.CrossOriginProtection {
	if a.guarded() || slices.Contains(a.Origins, "*") {
		return nil
	}
	p := http.NewCrossOriginProtection()
	for _, origin := range a.Origins {
		_ = p.AddTrustedOrigin(strings.ToLower(origin)) // Check has looked at it
	}
	return p
}

// isLoopback reports whether only this machine can reach host. An empty host means all addresses. Of all names only
// localhost counts, as others may resolve to another address tomorrow.
func isLoopback(host string) bool {
	if host == "localhost" {
		return true
	}
	addr, err := netip.ParseAddr(host)
	return err == nil && addr.IsLoopback()
}

// reservedFiles are left for the stores, however many clients connect.
const reservedFiles = 256

// boundConnections limits the open connections to what leaves the process files to work with; further
// ones wait in the system's queue.
func boundConnections(l net.Listener) net.Listener {
	files := maxOpenFiles()
	if files == 0 {
		return l
	}
	return newBounded(l, max(1, files-min(reservedFiles, files/2)))
}

type bounded struct {
	net.Listener
	slots  chan struct{} // holds a token for each open connection
	closed chan struct{}
	once   sync.Once
}

func newBounded(l net.Listener, n int) *bounded {
	return &bounded{Listener: l, slots: make(chan struct{}, n), closed: make(chan struct{})}
}

// Accept implements net.Listener.
func (b *bounded) Accept() (net.Conn, error) {
	select {
	case b.slots <- struct{}{}:
	case <-b.closed:
		return nil, net.ErrClosed
	}
	conn, err := b.Listener.Accept()
	if err != nil {
		<-b.slots
		return nil, err
	}
	return &boundedConn{Conn: conn, leave: sync.OnceFunc(func() { <-b.slots })}, nil
}

// Close implements net.Listener.
func (b *bounded) Close() error {
	b.once.Do(func() { close(b.closed) })
	return b.Listener.Close()
}

type boundedConn struct {
	net.Conn
	leave func()
}

// Close implements net.Conn.
func (c *boundedConn) Close() error {
	defer c.leave()
	return c.Conn.Close()
}
