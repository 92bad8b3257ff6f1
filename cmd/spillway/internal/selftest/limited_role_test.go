package selftest_test

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/selftest"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/spillwaytest"
)

func TestLimitedRole(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		// The gateway rejects the first propagation requests, and those to other routes than the role's and extra, with status.
		propagation int32
		status      int
		extra, want string
	}{
		"a policy that takes effect late":  {3, 403, "", "<nil>"},
		"a policy that never takes effect": {1000, 403, "", "could not describe its own topic"},
		"an open route":                    {0, 403, "POST/v1/topics/limited-other/messages", "allowed to produce to another topic"},
		"an error that is no denial":       {0, 404, "", "was not denied"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			server := spillwaytest.Start(t)
			backend, _ := url.Parse(server.URL)
			var requests atomic.Int32
			gateway := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				if requests.Add(1) <= c.propagation || !slices.Contains(append(selftest.LimitedRoutes(), c.extra), r.Method+r.URL.Path) {
					w.WriteHeader(c.status)
					return
				}
				httputil.NewSingleHostReverseProxy(backend).ServeHTTP(w, r)
			}))
			defer gateway.Close()
			limited, err := client.New(gateway.URL, client.Options{})
			if err != nil {
				t.Fatal(err)
			}
			defer limited.Close()
			if err := selftest.CheckLimitedRole(t.Context(), server.Client, limited, 0); !strings.Contains(fmt.Sprint(err), c.want) {
				t.Errorf("got %v, want %q", err, c.want)
			}
		})
	}
}
