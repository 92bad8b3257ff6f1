// Package forwarded recovers what a reverse proxy has changed in a request: the scheme, the client's address, the host
// and a path prefix. Handler does the work, and the other functions return its results. They also accept a request that
// has not passed Handler, and then describe it as it is.
//
// Anyone can send X-Forwarded- headers, so Handler reads them only on connections from trusted addresses.
package forwarded

import (
	"cmp"
	"context"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"sync"
)

const (
	headerProto = "X-Forwarded-Proto"
	headerFor   = "X-Forwarded-For"
)

// Options describe the proxies in front of a server.
type Options struct {
	// Public is the URL at which clients reach the server, or nil. Its path needs no escaping and has no final slash.
	Public *url.URL
	// Trusted are the networks of the proxies. Empty means the loopback addresses.
	Trusted []netip.Prefix
	// Logger must not be nil.
	Logger *slog.Logger
}

// original is what is known about a request as its client sent it.
type original struct {
	https bool
	// client is invalid unless a trusted proxy has named it.
	client netip.Addr
	// path is the escaped path that the server received, including any prefix.
	path   string
	public *url.URL
}

type originalKey struct{}

func originalOf(r *http.Request) original {
	if o, ok := r.Context().Value(originalKey{}).(original); ok {
		return o
	}
	return original{path: r.URL.EscapedPath()}
}

type handler struct {
	Options
	next      http.Handler
	untrusted sync.Once
}

// Handler passes requests to next without the path prefix of o.Public. A path that lacks the prefix stays as it is,
// because the proxy may have removed it, or the client may have called the server directly.
func Handler(next http.Handler, o Options) http.Handler { return &handler{Options: o, next: next} }

// ServeHTTP implements http.Handler.
func (h *handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if h.Public == nil && r.Header[headerProto] == nil && r.Header[headerFor] == nil {
		h.next.ServeHTTP(w, r)
		return
	}
	o := original{path: r.URL.EscapedPath(), public: h.Public}
	peer, _ := parseAddress(r.RemoteAddr) // an invalid address is not trusted
	if h.trusts(peer) {
		o.https, o.client = ClaimsHTTPS(r), h.client(r.Header[headerFor])
	} else if ClaimsHTTPS(r) && r.TLS == nil && h.Public == nil {
		h.untrusted.Do(func() {
			h.Logger.Warn(headerProto+" is ignored because its sender is not a trusted proxy, so URLs for uploads and downloads begin with "+
				"http:// and their data is not encrypted; set --public-url, or add the proxy's address to --trusted-proxy", "address", peer.String())
		})
	}
	r = r.WithContext(context.WithValue(r.Context(), originalKey{}, o))
	if prefix := h.prefixOf(o.path); prefix != "" {
		u := *r.URL
		u.Path, u.RawPath = cmp.Or(strings.TrimPrefix(u.Path, prefix), "/"), strings.TrimPrefix(u.RawPath, prefix)
		r.URL = &u
	}
	h.next.ServeHTTP(w, r)
}

// prefixOf returns the beginning of a path that is left of the public URL's prefix.
func (h *handler) prefixOf(path string) string {
	switch {
	case h.Public == nil || h.Public.Path == "":
		return ""
	case strings.HasPrefix(path+"/", h.Public.Path+"/"):
		return h.Public.Path
	case strings.HasPrefix(path, "//"): // nginx's "location /mq { proxy_pass http://server/; }" replaces the prefix with a slash
		return "/"
	}
	return ""
}

func (h *handler) trusts(address netip.Addr) bool {
	if len(h.Trusted) == 0 {
		return address.IsLoopback()
	}
	return slices.ContainsFunc(h.Trusted, func(network netip.Prefix) bool { return network.Contains(address) })
}

// client returns the last address in X-Forwarded-For that is not a trusted proxy's, or else the first. Each proxy appends
// the address of its caller, so the entries before that one are the client's own claims.
func (h *handler) client(lines []string) (client netip.Addr) {
	for _, entry := range slices.Backward(strings.Split(strings.Join(lines, ","), ",")) {
		address, err := parseAddress(strings.TrimSpace(entry))
		if err != nil {
			break
		}
		client = address
		if !h.trusts(address) {
			break
		}
	}
	return client
}

// parseAddress parses an IP address with or without a port.
func parseAddress(text string) (netip.Addr, error) {
	address, err := netip.ParseAddr(withoutPort(text))
	return address.Unmap().WithZone(""), err
}

func withoutPort(address string) string {
	if host, _, err := net.SplitHostPort(address); err == nil {
		return host
	}
	return address
}

// ClaimsHTTPS reports whether X-Forwarded-Proto says https, whoever has sent it. In a chain of proxies, the first value
// is the client's.
func ClaimsHTTPS(r *http.Request) bool {
	first, _, _ := strings.Cut(r.Header.Get(headerProto), ",")
	return strings.EqualFold(strings.TrimSpace(first), "https")
}

// Scheme returns "https" if the request came over TLS or a trusted proxy says that it did, and otherwise "http".
func Scheme(r *http.Request) string {
	if r.TLS != nil || originalOf(r).https {
		return "https"
	}
	return "http"
}

// ClientAddress returns the client's IP address, without a port: the one that a trusted proxy names, or else that of the
// connection.
func ClientAddress(r *http.Request) string {
	if client := originalOf(r).client; client.IsValid() {
		return client.String()
	}
	return withoutPort(r.RemoteAddr)
}

// ReceivedPath returns the escaped path as it was before Handler removed a prefix.
func ReceivedPath(r *http.Request) string { return cmp.Or(originalOf(r).path, "/") }

// Target is the host and the escaped path to which a client has sent a request.
type Target struct{ Host, Path string }

// Targets returns the targets that the client may have signed. The first is the one that the server received. The
// others belong to the public URL, because a proxy may have replaced the host or removed the prefix.
func Targets(r *http.Request) []Target {
	targets := []Target{{r.Host, ReceivedPath(r)}}
	public := originalOf(r).public
	if public == nil {
		return targets
	}
	paths := []string{public.Path + r.URL.EscapedPath()}
	if r.URL.Path == "/" && public.Path != "" {
		paths = append(paths, public.Path) // some clients add no slash to their endpoint
	}
	for _, host := range []string{r.Host, public.Host} {
		for _, path := range paths {
			if t := (Target{host, path}); !slices.Contains(targets, t) {
				targets = append(targets, t)
			}
		}
	}
	return targets
}
