package servers

import (
	"net"
	"os"
	"path/filepath"
	"testing"

	"github.com/spillway-mq/spillway/tests/support/process"
)

// Run runs one of PostgreSQL's programs, such as pg_dump, in a folder that belongs to the server. It fails the test if the program fails.
func (p *PostgresServer) Run(program string, args ...string) {
	p.t.Helper()
	runUnprivileged(p.t, p.dir, postgresProgram(p.t, program), args...)
}

// WriteFile replaces a file in the server's data folder, such as pg_hba.conf.
func (p *PostgresServer) WriteFile(name, content string) {
	p.t.Helper()
	writeUnprivileged(p.t, dataDir(p.dir), name, content)
}

// Upgrade moves the data of a stopped server into a new cluster with pg_upgrade. The version stays the same, but the system
// identifier, the timeline and the settings from ALTER SYSTEM are reset as in a major upgrade.
func (p *PostgresServer) Upgrade() {
	p.t.Helper()
	old := filepath.Join(p.dir, "old")
	if err := os.Rename(dataDir(p.dir), old); err != nil {
		p.t.Fatal(err)
	}
	initdb(p.t, p.dir)
	writeUnprivileged(p.t, p.dir, ".pgpass", "*:*:*:*:"+postgresPassword)
	p.Run("pg_upgrade", "--old-bindir", Bin(p.t, "postgresql"), "--old-datadir", old, "--new-datadir", dataDir(p.dir), "--link",
		"--no-sync", "--username", postgresUser, "--old-port", freePort(p.t), "--new-port", freePort(p.t))
}

func freePort(t testing.TB) string {
	t.Helper()
	_, port, _ := net.SplitHostPort(process.FreeAddress(t))
	return port
}
