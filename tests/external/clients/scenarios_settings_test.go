//go:build clients

package clients

import (
	"net/http"
	"strconv"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

func settingScenarios() []scenario {
	return []scenario{{name: "a setting in code changes", run: settingInCodeChanges}}
}

func settingInCodeChanges(t *testing.T, f *fixture) {
	g := f.startGateway()
	isPut := func(r *request) bool { return r.method == http.MethodPut }
	// start runs an application that names a limit. It must log the given warning once, or none.
	start := func(named, inForce int, warning string) {
		t.Helper()
		application := f.worker.start(t, "open", g.url, strconv.Itoa(named), "none")
		application.expectExit(0)
		warnings := 0
		if warning != "" {
			warnings = 1
		}
		if output := application.output(); strings.Count(output, "job queue videos keeps") != warnings || !strings.Contains(output, warning) {
			t.Errorf("naming %d has logged %q, want %q", named, output, warning)
		}
		sub, err := f.client.GetSubscriptionSettings(t.Context(), "videos", wire.JobQueueSubscription)
		must(t, err)
		expectValue(t, "the limit", *sub.Config.MaxInFlightPerKey, inForce)
	}
	start(2, 2, "")
	start(3, 3, "")
	start(3, 3, "")
	start(2, 3, "max_in_flight_per_key: 3, not 2 (that value was replaced")

	_, err := f.client.UpdateSubscription(t.Context(), "videos", wire.JobQueueSubscription, client.SubscriptionConfig{MaxInFlightPerKey: new(5)})
	must(t, err)
	start(3, 5, "an operator or a declaration has changed it")
	expectValue(t, "the requests that could write", len(g.received(isPut)), 2)

	g.intercept(isPut, page{http.StatusForbidden, "application/json", `{"message":"Forbidden"}`}) // as IAM does
	start(4, 5, "needs the right admin); to change that now, use: spillway job-queue update videos")
	f.worker.start(t, "open", g.url, "5", "key").expectFailure(`job queue videos has ordering: "none", not "key"`)
}
