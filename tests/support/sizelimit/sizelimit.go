// Package sizelimit runs a reverse proxy that refuses large requests with status 413 and an HTML page.
//
// The proxy passes the Host header on, so the upload URLs of the server lead through it too.
package sizelimit

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"sync/atomic"
	"testing"
)

// Mode says when the proxy refuses a request.
type Mode int

const (
	// AfterBody reads the whole body before it responds.
	AfterBody Mode = iota
	// BeforeBody responds after the header and closes the connection, which a client that is still writing sees as a reset.
	BeforeBody
)

const page = "<html><h1>413 Request Entity Too Large</h1></html>"

// Proxy is a running proxy.
type Proxy struct {
	URL     string
	refused atomic.Int64
}

// Start starts a proxy for target that accepts bodies of up to limit bytes. It stops when the test ends.
func Start(t testing.TB, target string, limit int64, mode Mode) *Proxy {
	t.Helper()
	to, err := url.Parse(target)
	if err != nil {
		t.Fatal(err)
	}
	forward, transport := httputil.NewSingleHostReverseProxy(to), new(http.Transport)
	forward.Transport = transport
	p := new(Proxy)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.ContentLength <= limit {
			forward.ServeHTTP(w, r)
			return
		}
		p.refused.Add(1)
		refuse(w, r, mode)
	}))
	t.Cleanup(func() {
		server.Close()
		transport.CloseIdleConnections()
	})
	p.URL = server.URL
	return p
}

// Refused returns the number of requests that the proxy has refused.
func (p *Proxy) Refused() int { return int(p.refused.Load()) }

// refuse ignores errors, which mean that the client has disconnected.
func refuse(w http.ResponseWriter, r *http.Request, mode Mode) {
	if mode == AfterBody {
		_, _ = io.Copy(io.Discard, r.Body)
		w.Header().Set("Content-Type", "text/html")
		w.WriteHeader(http.StatusRequestEntityTooLarge)
		_, _ = io.WriteString(w, page)
		return
	}
	if conn, _, err := http.NewResponseController(w).Hijack(); err == nil {
		_, _ = fmt.Fprintf(conn, "HTTP/1.1 413 Request Entity Too Large\r\nContent-Type: text/html\r\nContent-Length: %d\r\nConnection: close\r\n\r\n%s",
			len(page), page)
		_ = conn.Close()
	}
}
