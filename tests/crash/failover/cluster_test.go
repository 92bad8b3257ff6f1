//go:build postgres

package failover

import (
	"context"
	"errors"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/spillway-mq/spillway/tests/crash/linearizability"
	"github.com/spillway-mq/spillway/tests/support/process"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

const (
	// pace keeps the load to what the final check can read quickly.
	pace = 20 * time.Millisecond
	// clockTolerance is the tolerance for timestamps. The server reports them in milliseconds.
	clockTolerance = 5 * time.Millisecond
	// balancerURL stands for the load balancer. It is never dialed, because RoundTrip replaces its host.
	balancerURL = "http://127.0.0.1:1"
)

// cluster is a set of server processes on one database. As an http.RoundTripper it is their load balancer.
type cluster struct {
	t         *testing.T
	url       string
	processes []*process.Server
	requests  atomic.Uint64
	// network is nil if the processes call each other directly.
	network *peerNetwork
	// excluded is the process that gets no new requests, or nil.
	excluded atomic.Pointer[process.Server]
	// readsBlocked makes GET requests fail.
	readsBlocked atomic.Bool
}

func startCluster(t *testing.T, binary, databaseURL string, processes int, network *peerNetwork) *cluster {
	t.Helper()
	c := &cluster{t: t, url: databaseURL, network: network}
	for range processes {
		var s *process.Server
		if network != nil {
			s = network.newServer(t, binary, databaseURL)
		} else {
			s = process.NewWith(t, process.Options{Binary: binary, Args: process.PostgresArgs(databaseURL)})
		}
		s.Start()
		c.processes = append(c.processes, s)
	}
	t.Cleanup(c.checkLogs)
	return c
}

type targetKey struct{}

// withTarget returns a context whose requests all go to s.
func withTarget(ctx context.Context, s *process.Server) context.Context {
	return context.WithValue(ctx, targetKey{}, s)
}

// RoundTrip sends requests to the processes in turn, so a retry or an upload usually goes to another process than the request
// before it.
func (c *cluster) RoundTrip(r *http.Request) (*http.Response, error) {
	target, _ := r.Context().Value(targetKey{}).(*process.Server)
	for target == nil {
		if s := c.processes[c.requests.Add(1)%uint64(len(c.processes))]; s != c.excluded.Load() {
			target = s
		}
	}
	r = r.Clone(r.Context())
	r.URL.Host = target.Addr
	response, err := target.Pool.RoundTrip(r)
	if err == nil && r.Method == http.MethodGet && c.readsBlocked.Load() {
		_ = response.Body.Close() // the response is discarded
		return nil, errors.New("reads are blocked")
	}
	return response, err
}

// newClients creates the topics, and returns clients that record a history.
func (c *cluster) newClients(seed uint64) *linearizability.Clients {
	c.t.Helper()
	clients := linearizability.New(linearizability.Options{
		Seed: seed, Endpoint: func(int) string { return balancerURL }, HTTPClient: &http.Client{Transport: c},
		Interval: pace, Timeout: 8 * time.Second, Visibility: 2 * time.Second, MaxMessages: 40, NameLifetime: time.Second,
	})
	clients.SetUp(c.t.Context(), c.t, 3)
	return clients
}

// awaitService waits until each process that is not excluded has acknowledged a new batch.
func (c *cluster) awaitService(clients *linearizability.Clients) {
	c.t.Helper()
	for _, s := range c.processes {
		if s != c.excluded.Load() {
			wait.For(c.t, "the process at "+s.Addr+" to acknowledge a batch", func() bool { return clients.Probe(withTarget(c.t.Context(), s)) })
		}
	}
}

// fsck checks all records and the checksums of all bodies.
func (c *cluster) fsck() {
	c.t.Helper()
	out, err := exec.CommandContext(c.t.Context(), c.processes[0].Binary(), "fsck", "--postgres", c.url, "--bodies").CombinedOutput()
	c.t.Logf("fsck: %s", out)
	if err != nil {
		c.t.Errorf("fsck: %v", err)
	}
}

// checkLogs fails the test if a process has panicked or logged the database password.
func (c *cluster) checkLogs() {
	c.t.Helper()
	config, err := pgconn.ParseConfig(c.url)
	if err != nil {
		c.t.Fatal(err)
	}
	for _, s := range c.processes {
		log, err := os.ReadFile(s.Log())
		if err != nil {
			c.t.Fatal(err)
		}
		for line := range strings.Lines(string(log)) {
			if strings.Contains(line, config.Password) || strings.Contains(line, "panic") {
				c.t.Errorf("the process at %s logged: %s", s.Addr, line)
			}
		}
	}
}
