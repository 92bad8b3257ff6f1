package servers

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/spillway-mq/spillway/tests/support/process"
)

const postgresUser = "spillway"

// postgresPassword is the superuser's password on every server of this test binary.
var postgresPassword = rand.Text()

// defaultSettings keep a server small and private. Durability keeps PostgreSQL's defaults.
var defaultSettings = []string{
	"listen_addresses=127.0.0.1",
	"unix_socket_directories=",
	"max_connections=300",
	"shared_buffers=64MB",
	"dynamic_shared_memory_type=mmap",
	"wal_keep_size=256MB", // a new standby needs the log from the start of its base backup
	"wal_retrieve_retry_interval=100ms",
}

// PostgresServer is a PostgreSQL server that belongs to one test. Its methods are for that test's goroutine, except URL and Addr.
type PostgresServer struct {
	t        testing.TB
	dir      string
	addr     string
	settings []string
	daemon   *daemon // nil while the server is stopped
}

// Postgres starts a server for this test alone. Settings have the form "fsync=off".
func Postgres(t testing.TB, settings ...string) *PostgresServer {
	t.Helper()
	return startPostgres(t, initData, settings)
}

// UnrelatedPostgres is like Postgres, but slower, and the server has a system identifier of its own. All other servers are
// copies of one data folder, so they look like members of one cluster.
func UnrelatedPostgres(t testing.TB, settings ...string) *PostgresServer {
	t.Helper()
	return startPostgres(t, initdb, settings)
}

func startPostgres(t testing.TB, createData func(t testing.TB, dir string), settings []string) *PostgresServer {
	t.Helper()
	p := newPostgres(t, UnprivilegedDir(t), settings)
	t.Cleanup(p.cleanup)
	createData(t, p.dir)
	p.Start()
	return p
}

func newPostgres(t testing.TB, dir string, settings []string) *PostgresServer {
	t.Helper()
	return &PostgresServer{t: t, dir: dir, addr: process.FreeAddress(t), settings: settings}
}

func (p *PostgresServer) cleanup() {
	p.Crash()
	if p.t.Failed() {
		p.t.Log(logTail(p.Log()))
	}
}

func postgresProgram(t testing.TB, name string) string {
	t.Helper()
	return filepath.Join(Bin(t, "postgresql"), name)
}

func dataDir(dir string) string { return filepath.Join(dir, "data") }

func initdb(t testing.TB, dir string) {
	t.Helper()
	runUnprivileged(t, dir, postgresProgram(t, "initdb"), "--pgdata", dataDir(dir), "--no-sync", "--encoding=UTF8", "--locale=C",
		"--auth=scram-sha-256", "--username", postgresUser, "--pwfile", writeUnprivileged(t, dir, "password", postgresPassword))
}

func databaseURL(hosts, database string) string {
	return fmt.Sprintf("postgres://%s:%s@%s/%s?sslmode=disable", postgresUser, postgresPassword, hosts, database)
}

// URL returns the URL of the server's default database, with the superuser's password.
func (p *PostgresServer) URL() string { return databaseURL(p.addr, "postgres") }

// FailoverURL returns a URL that names all the servers, and selects the one that accepts writes.
func FailoverURL(servers ...*PostgresServer) string {
	hosts := make([]string, len(servers))
	for i, p := range servers {
		hosts[i] = p.addr
	}
	return databaseURL(strings.Join(hosts, ","), "postgres") + "&target_session_attrs=read-write"
}

// Addr returns the server's address, such as "127.0.0.1:15432". It stays the same across restarts.
func (p *PostgresServer) Addr() string { return p.addr }

// PID returns the ID of the running server's main process, which is the parent of all its other processes.
func (p *PostgresServer) PID() int { return p.daemon.cmd.Process.Pid }

// Log returns the path of the server's log file.
func (p *PostgresServer) Log() string { return filepath.Join(p.dir, "log") }

// Start starts a stopped server and waits until it accepts connections.
func (p *PostgresServer) Start() {
	p.t.Helper()
	_, port, _ := net.SplitHostPort(p.addr)
	args := []string{"-D", dataDir(p.dir), "-p", port}
	for _, settings := range [][]string{defaultSettings, p.settings} {
		for _, setting := range settings {
			args = append(args, "-c", setting)
		}
	}
	p.daemon = startDaemon(p.t, Unprivileged(p.dir, postgresProgram(p.t, "postgres"), args...), p.Log(), syscall.SIGQUIT)
	p.await("PostgreSQL to start", "true")
}

// Stop shuts the server down cleanly, without waiting for its clients to disconnect.
func (p *PostgresServer) Stop() {
	p.daemon.stop(syscall.SIGINT)
	p.daemon = nil
}

// Crash ends the server at once, without a checkpoint and without waiting for standbys. The next Start runs crash recovery.
func (p *PostgresServer) Crash() {
	p.daemon.stop(syscall.SIGQUIT)
	p.daemon = nil
}

// Standby starts a streaming replica of p, and waits until it is streaming. If it is synchronous, commits at p wait for it.
func (p *PostgresServer) Standby(t testing.TB, synchronous bool) *PostgresServer {
	t.Helper()
	standby := newPostgres(t, UnprivilegedDir(t), p.settings)
	t.Cleanup(standby.cleanup)
	standby.Follow(p, synchronous)
	return standby
}

// Follow discards the data of a stopped server, and starts it as a standby of primary. This is how a failed primary rejoins.
func (p *PostgresServer) Follow(primary *PostgresServer, synchronous bool) {
	p.t.Helper()
	if err := os.RemoveAll(dataDir(p.dir)); err != nil {
		p.t.Fatal(err)
	}
	_, port, _ := net.SplitHostPort(p.addr)
	name := "standby_" + port
	runUnprivileged(p.t, p.dir, postgresProgram(p.t, "pg_basebackup"), "--pgdata", dataDir(p.dir), "--no-sync", "--no-manifest",
		"--checkpoint=fast", "--write-recovery-conf", "--dbname", primary.URL()+"&application_name="+name)
	p.Start()
	streaming := fmt.Sprintf("EXISTS (SELECT FROM pg_stat_replication WHERE application_name = '%s' AND state = 'streaming'", name)
	primary.await("the standby to stream", streaming+")")
	if synchronous {
		primary.Exec("ALTER SYSTEM SET synchronous_standby_names = '" + name + "'")
		primary.Exec("SELECT pg_reload_conf()")
		primary.await("the standby to become synchronous", streaming+" AND sync_state = 'sync')")
		// Commits before this point did not wait for the standby. This one does, and so covers them.
		primary.Exec("SELECT pg_logical_emit_message(true, 'test', '')")
	}
}

// Promote turns a standby into a primary, and waits until it accepts writes. Its commits wait for no standby.
func (p *PostgresServer) Promote() {
	p.t.Helper()
	p.Exec("ALTER SYSTEM RESET synchronous_standby_names") // the base backup may have copied the primary's value
	p.Exec("SELECT pg_reload_conf()")
	p.Exec("SELECT pg_promote(wait => false)")
	p.await("the promotion", "NOT pg_is_in_recovery()")
}

// TerminateWaitingCommits ends the sessions whose commits wait for a standby, which makes those commits visible without
// replication. It reports whether there were any.
func (p *PostgresServer) TerminateWaitingCommits() bool {
	p.t.Helper()
	return p.Holds(`(SELECT count(pg_terminate_backend(pid, 10000)) > 0 FROM pg_stat_activity WHERE wait_event = 'SyncRep')`)
}

// CancelWaitingCommits is like TerminateWaitingCommits, but keeps the sessions. PostgreSQL then reports the commits as
// successful, with a warning.
func (p *PostgresServer) CancelWaitingCommits() bool {
	p.t.Helper()
	return p.Holds(`(SELECT count(pg_cancel_backend(pid)) > 0 FROM pg_stat_activity WHERE wait_event = 'SyncRep')`)
}

// Exec runs a statement in the default database as the superuser, and fails the test if the statement fails.
func (p *PostgresServer) Exec(sql string) {
	p.t.Helper()
	if err := p.exec(p.t.Context(), sql); err != nil {
		p.t.Fatalf("%s: %v", sql, err)
	}
}

func (p *PostgresServer) exec(ctx context.Context, sql string) error {
	return withConn(ctx, p.URL(), func(conn *pgx.Conn) error {
		_, err := conn.Exec(ctx, sql)
		return err
	})
}

// Holds reports whether an SQL condition is true in the default database. It fails the test if the query fails.
func (p *PostgresServer) Holds(condition string) bool {
	p.t.Helper()
	err := checkCondition(p.t.Context(), p.URL(), condition)
	if err != nil && !errors.Is(err, errFalse) {
		p.t.Fatalf("%s: %v", condition, err)
	}
	return err == nil
}

// await waits until an SQL condition is true.
func (p *PostgresServer) await(what, condition string) {
	p.t.Helper()
	p.daemon.await(p.t, what, func(ctx context.Context) error { return checkCondition(ctx, p.URL(), condition) })
}

var errFalse = errors.New("the condition is false")

func checkCondition(ctx context.Context, url, condition string) error {
	return withConn(ctx, url, func(conn *pgx.Conn) error {
		var holds bool
		if err := conn.QueryRow(ctx, "SELECT "+condition, pgx.QueryExecModeSimpleProtocol).Scan(&holds); err != nil || holds {
			return err
		}
		return fmt.Errorf("%w: %s", errFalse, condition)
	})
}

func withConn(ctx context.Context, url string, f func(*pgx.Conn) error) error {
	conn, err := pgx.Connect(ctx, url)
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close(ctx) }()
	return f(conn)
}
