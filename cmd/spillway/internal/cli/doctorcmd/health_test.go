package doctorcmd

import (
	"net/http"
	"net/http/httptest"
	"testing"
)

func TestHealthFailsUnlessReady(t *testing.T) {
	resp := &http.Response{
		StatusCode: http.StatusServiceUnavailable, Body: http.NoBody, Request: httptest.NewRequest(http.MethodGet, "/readyz", http.NoBody),
	}
	if requireReady(resp, nil) == nil {
		t.Error("status 503 counts as ready")
	}
}
