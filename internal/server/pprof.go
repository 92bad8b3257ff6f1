package server

import (
	"context"
	"net/http"
	"slices"
	"strings"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// validatePprof rejects profiling on a server that other machines can call without a token.
func (c *Config) validatePprof() error {
	if c.Pprof != nil && !c.hasTokens() && !IsLoopback(hostName(c.Listen)) {
		return queue.Invalid("pprof", nil, "needs a bearer token (--token-file), because %s can be reached from other machines", c.Listen)
	}
	return nil
}

// pprofHandler returns the function for rest.Deps.Pprof, or nil if profiling is off. A recording ends with lifetime, so
// that it does not delay a shutdown.
func (c *Config) pprofHandler(lifetime context.Context) func(http.ResponseWriter, *http.Request) error {
	profiles, authenticated := c.Pprof, c.hasTokens()
	if profiles == nil {
		return nil
	}
	return func(w http.ResponseWriter, r *http.Request) error {
		if !authenticated && (isProxied(r) || isFromOtherOrigin(r)) {
			return &queue.Error{
				Kind: queue.KindDenied, Code: queue.CodeForbidden,
				Message: "a server without tokens serves profiles only at localhost, and neither through a proxy nor to web pages",
			}
		}
		ctx, cancel := context.WithCancel(r.Context())
		defer cancel()
		stop := context.AfterFunc(lifetime, cancel)
		defer stop()
		profiles.ServeHTTP(w, r.WithContext(ctx))
		return nil
	}
}

// isProxied reports whether a request to a loopback listener shows that it was sent to another address first.
func isProxied(r *http.Request) bool {
	isSet := func(name string) bool { return r.Header.Get(name) != "" }
	return !IsLoopback(hostName(r.Host)) || slices.ContainsFunc([]string{"Forwarded", "X-Forwarded-For", "X-Real-Ip", "Via"}, isSet)
}

// isFromOtherOrigin reports whether a page of another origin may have caused the request. Unlike Access.crossOrigin, it
// covers GET requests, and the origins that may call the API.
func isFromOtherOrigin(r *http.Request) bool {
	if site := r.Header.Get("Sec-Fetch-Site"); site != "" {
		return site != "none" && site != "same-origin"
	}
	return r.Header.Get("Origin") != "" || strings.HasPrefix(r.UserAgent(), "Mozilla/")
}
