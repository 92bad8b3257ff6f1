package rest

import (
	"net/http"
	"slices"
	"strings"
)

// anyOrigin in Deps.Origins allows every web page.
const anyOrigin = "*"

// crossOrigin lets a web page of an allowed origin make the call and read the response. preflight means that the browser only
// asks whether it may, without credentials.
func (s *server) crossOrigin(h http.Header, r *http.Request) (preflight bool) {
	if len(s.Origins) == 0 {
		return false
	}
	h.Add("Vary", "Origin")
	origin := r.Header.Get("Origin")
	allowed := func(one string) bool { return one == anyOrigin || strings.EqualFold(one, origin) }
	if origin == "" || !slices.ContainsFunc(s.Origins, allowed) {
		return false
	}
	h.Set("Access-Control-Allow-Origin", origin)
	h.Set("Access-Control-Expose-Headers", "*")
	if r.Method != http.MethodOptions || r.Header.Get("Access-Control-Request-Method") == "" {
		return false
	}
	h.Set("Access-Control-Allow-Methods", "GET, HEAD, POST, PUT, PATCH, DELETE")
	h.Set("Access-Control-Allow-Headers", r.Header.Get("Access-Control-Request-Headers")) // * would leave out Authorization
	h.Set("Access-Control-Max-Age", "7200")                                               // seconds; the most that browsers take
	return true
}
