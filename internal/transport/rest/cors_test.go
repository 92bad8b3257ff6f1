package rest_test

import (
	"net/http/httptest"
	"slices"
	"testing"

	"github.com/spillway-mq/spillway/internal/transport/rest"
)

// TestCrossOrigin: a browser lets pages of the allowed origins call, and no others; by default none.
func TestCrossOrigin(t *testing.T) {
	const page = "https://shop.example"
	for name, c := range map[string]struct {
		origins []string
		allowed bool
	}{
		"default": {nil, false}, "this": {[]string{"http://localhost:3000", "https://Shop.Example"}, true},
		"other": {[]string{"https://shop.example.org"}, false}, "all": {[]string{"*"}, true},
	} {
		t.Run(name, func(t *testing.T) {
			a := newAPI(t, func(d *rest.Deps) { d.Token, d.Origins = "s3cret", c.origins })
			r := httptest.NewRequest("OPTIONS", "/v1/topics/orders/messages", nil)
			r.Header.Set("Origin", page)
			r.Header.Set("Access-Control-Request-Method", "POST")
			r.Header.Set("Access-Control-Request-Headers", "authorization,content-type")
			w := httptest.NewRecorder()
			a.handler.ServeHTTP(w, r)
			h := w.Result().Header
			if got := h.Get("Access-Control-Allow-Origin"); (w.Code == 204) != c.allowed || (got == page) != c.allowed {
				t.Errorf("the preflight: %d %v", w.Code, h)
			}
			if c.allowed && h.Get("Access-Control-Allow-Headers") != "authorization,content-type" {
				t.Errorf("the preflight: %v", h)
			}
			for token, status := range map[string]int{"Bearer s3cret": 200, "Bearer wrong": 401} {
				got := a.do(t, "GET", "/v1/topics", "", "Origin", page, "Authorization", token)
				if got.StatusCode != status || (got.Header.Get("Access-Control-Allow-Origin") == page) != c.allowed {
					t.Errorf("%s: %d %v", token, got.StatusCode, got.Header)
				}
			}
			h = a.do(t, "GET", "/v1/topics", "", "Authorization", "Bearer s3cret").Header
			if h.Get("Access-Control-Allow-Origin") != "" || slices.Contains(h.Values("Vary"), "Origin") != (c.origins != nil) {
				t.Errorf("a call of no page, which a cache may keep for one: %v", h)
			}
		})
	}
}
