//go:build postgres

package failover

import (
	"net/http"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/crash/linearizability"
	"github.com/spillway-mq/spillway/tests/support/history"
	"github.com/spillway-mq/spillway/tests/support/restclient"
	"github.com/spillway-mq/spillway/tests/support/servers"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

// testOutage stops the database in two ways. Each time, requests fail with a retryable error and /readyz fails, and service
// resumes without a restart once the database is back.
func testOutage(t *testing.T, binary string) {
	database := servers.Postgres(t)
	c := startCluster(t, binary, database.URL(), 1, nil)
	clients := c.newClients(1)
	// A request that waits for the database, instead of failing at once, exceeds this timeout.
	api := &restclient.Client{HTTP: &http.Client{Transport: c, Timeout: queue.StoreTimeout / 2}, URL: func() string { return balancerURL }}
	get := func(path string) error { return api.Call(t.Context(), http.MethodGet, path, nil, nil) }

	for _, stop := range []func(){database.Stop, database.Crash} {
		c.awaitService(clients)
		stop()
		wait.For(t, "/readyz to fail", func() bool { return isUnavailable(get("/readyz")) })
		if err := get("/healthz"); err != nil {
			t.Errorf("/healthz must succeed, or a supervisor would restart the process: %v", err)
		}
		checkRequestsFail(t, api)
		database.Start()
		wait.For(t, "/readyz to succeed", func() bool { return get("/readyz") == nil })
	}

	c.awaitService(clients)
	// The model of the log also rejects any message of the failed requests, because no recorded client has sent it.
	clients.CheckHistory(t.Context(), t, history.Options{Tolerance: clockTolerance, Dir: t.TempDir()}, "")
}

func checkRequestsFail(t *testing.T, api *restclient.Client) {
	t.Helper()
	const topic = "/v1/topics/" + linearizability.Topic
	produce := func(bytes int) wire.ProduceRequest {
		return wire.ProduceRequest{Messages: []wire.MessageIn{{Body: wire.Text(strings.Repeat("x", bytes))}}}
	}
	for _, r := range []struct {
		name, method, path string
		body               any
	}{
		{"produce a small message", http.MethodPost, topic + "/messages", produce(10)},
		{"produce a large message", http.MethodPost, topic + "/messages", produce(100_000)},
		{"claim", http.MethodPost, topic + "/subscriptions/workers/claims", wire.ClaimRequest{Wait: wire.Of(20.0)}},
		{"create a topic", http.MethodPut, "/v1/topics/new", wire.TopicConfig{}},
		{"list the topics", http.MethodGet, "/v1/topics", nil},
	} {
		var response wire.ProduceAnswer
		err := api.Call(t.Context(), r.method, r.path, r.body, &response)
		if err == nil && len(response.Results) == 1 {
			// A produce request that fails at its commit reports the error for each message.
			if e := response.Results[0].Error; e != nil && e.Code == queue.CodeUnavailable && e.Retryable {
				continue
			}
		}
		if !isUnavailable(err) {
			t.Errorf("%s: got %+v and error %v, want the retryable error unavailable", r.name, response, err)
		}
	}
}

func isUnavailable(err error) bool {
	return err != nil && strings.Contains(err.Error(), ": 503 ") && strings.Contains(err.Error(), `"retryable":true`)
}
