//go:build postgres

package scaleout

import (
	"fmt"
	"log/slog"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/spillway-mq/spillway/tests/support/process"
	"github.com/spillway-mq/spillway/tests/support/servers"
)

// deployment is a database with its servers.
type deployment struct {
	postgres *servers.PostgresServer
	servers  []*process.Server
	// fronts are the addresses over which the clients are spread.
	fronts []*process.Server
}

func serverBinary(t *testing.T) string {
	if binary := os.Getenv("SPILLWAY_SCALEOUT_BINARY"); binary != "" {
		return binary
	}
	return process.Build(t)
}

func startDeployment(t *testing.T, binary string, n int) deployment {
	d := deployment{postgres: servers.Postgres(t)}
	for range n {
		d.servers = append(d.servers, startServer(t, binary, d.postgres.URL()))
	}
	d.fronts = d.servers
	return d
}

// withProxies adds n reverse proxies of the first server to the fronts. They stand for servers that forward perfectly: each
// request takes one more hop, and one server still does all the work on the database.
func (d deployment) withProxies(t *testing.T, n int) deployment {
	target := &url.URL{Scheme: "http", Host: d.servers[0].Addr}
	d.fronts = slices.Clone(d.fronts)
	for range n {
		proxy := httptest.NewServer(&httputil.ReverseProxy{
			Rewrite: func(r *httputil.ProxyRequest) { r.SetURL(target) }, Transport: d.servers[0].Pool,
			ErrorLog: slog.NewLogLogger(slog.DiscardHandler, slog.LevelError), // the end of a run cancels its long polls, and the clients report other errors
		})
		t.Cleanup(proxy.Close)
		d.fronts = append(d.fronts, &process.Server{Addr: proxy.Listener.Addr().String(), Pool: d.servers[0].Pool})
	}
	return d
}

// startServer starts a server with the default settings.
func startServer(t *testing.T, binary, databaseURL string) *process.Server {
	server := process.NewWith(t, process.Options{Binary: binary, Args: process.PostgresArgs(databaseURL)})
	server.Pool.MaxIdleConnsPerHost = senders + sqsConsumers
	server.Start()
	return server
}

// usage is what a deployment has used since its start. The CPU times are zero without Linux's /proc.
type usage struct {
	databaseCPU, serverCPU time.Duration
	// transactions counts those that took a transaction ID, as a notification does too.
	transactions int64
}

func (d deployment) usage(t *testing.T, conn *pgx.Conn) (u usage) {
	check(t, conn.QueryRow(t.Context(), `SELECT pg_snapshot_xmax(pg_current_snapshot())::text::bigint`).Scan(&u.transactions))
	u.databaseCPU = processCPU(t, d.postgres.PID()) + childrenCPU(t, d.postgres.PID())
	for _, server := range d.servers {
		u.serverCPU += processCPU(t, server.PID())
	}
	return u
}

// processCPU returns the CPU time of a process's threads. It reads schedstat because stat counts in ticks of 10 ms, which is
// more than many of the database's processes use in a run.
func processCPU(t *testing.T, pid int) (sum time.Duration) {
	for _, schedstat := range readAll(t, fmt.Sprintf("/proc/%d/task/*/schedstat", pid)) {
		sum += time.Duration(number(t, strings.Fields(schedstat)[0]))
	}
	return sum
}

// childrenCPU returns the CPU time of a process's children, including those that have exited.
func childrenCPU(t *testing.T, parent int) (sum time.Duration) {
	const (
		tick = 10 * time.Millisecond
		// The indexes of the fields after the command's name, which may contain spaces.
		ppid, cutime, cstime = 1, 13, 14
	)
	for _, stat := range readAll(t, "/proc/[0-9]*/stat") {
		pid := number(t, strings.Fields(stat)[0])
		values := strings.Fields(stat[strings.LastIndexByte(stat, ')')+1:])
		switch parent {
		case pid:
			sum += time.Duration(number(t, values[cutime])+number(t, values[cstime])) * tick
		case number(t, values[ppid]):
			sum += processCPU(t, pid)
		}
	}
	return sum
}

// readAll reads the files of /proc that match a pattern, except those of processes that exit meanwhile.
func readAll(t *testing.T, pattern string) (contents []string) {
	paths, err := filepath.Glob(pattern)
	check(t, err)
	for _, path := range paths {
		if content, err := os.ReadFile(path); err == nil && len(content) > 0 {
			contents = append(contents, string(content))
		}
	}
	return contents
}

func number(t *testing.T, text string) int {
	n, err := strconv.Atoi(text)
	check(t, err)
	return n
}
