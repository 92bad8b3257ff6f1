package host_test

import (
	"net/http"
	"testing"

	"github.com/spillway-mq/spillway/tests/support/faketime"
)

func TestFunctionsHaveNoTestMode(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		f := newURLFunction(t, "consume", map[string]string{"SPILLWAY_TEST_MODE": "true"})
		for _, r := range [][2]string{
			{"POST", "/test/reset"},
			{"POST", "/moto-api/reset"},
			{"POST", "/_localstack/state/reset"},
			{"GET", "/_localstack/health"},
			{"GET", "/health"},
			{"GET", "/moto-api/"},
		} {
			f.expect(http.StatusNotFound, "Admin", r[0]+" "+r[1], "")
			if got := call(t, f.API, event(r[0], r[1], "", nil)); got.StatusCode != http.StatusNotFound {
				t.Errorf("%v at the gateway: got %d, want 404", r, got.StatusCode)
			}
		}
	})
}
