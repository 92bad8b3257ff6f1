//go:build postgres

package main

import (
	"testing"

	"github.com/rogpeppe/go-internal/testscript"

	"github.com/spillway-mq/spillway/tests/support/servers"
)

// TestPostgresScripts runs the scripts of testdata/postgres. Each has a database with its own name, and that database's
// owner has a password that the script can search for.
func TestPostgresScripts(t *testing.T) {
	server := servers.Postgres(t)
	server.Exec(`CREATE ROLE app LOGIN PASSWORD 'right-s3cr3t'`)
	for _, name := range []string{
		"serve", "schema", "password", "selftest", "restore_readers", "doctor", "backup_config", "takeover", "takeover_copy",
		"restore_topic", "restore_topic_copy", "old_entries",
	} {
		server.Exec(`CREATE DATABASE ` + name + ` OWNER app`)
	}
	params := scriptParams("postgres")
	setup := params.Setup
	params.Setup = func(env *testscript.Env) error {
		env.Setenv("ADDR", server.Addr())
		env.Setenv("PORT", server.Addr()[len("127.0.0.1:"):])
		env.Setenv("PGBIN", servers.Bin(t, "postgresql"))
		return setup(env)
	}
	testscript.Run(t, params)
}
