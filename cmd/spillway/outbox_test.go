//go:build postgres

package main

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/rogpeppe/go-internal/testscript"

	"github.com/spillway-mq/spillway/tests/support/servers"
)

func TestOutbox_Smoke(t *testing.T) { runOutboxScripts(t, "send") }

func TestOutbox(t *testing.T) {
	runOutboxScripts(t, "outage", "rejected", "restore", "restore_storage", "servers")
}

// runOutboxScripts runs scripts of testdata/outbox, with psql on their PATH. Each has a database with its own name. $OWNER,
// $APP and $DRAIN are the URLs of three roles, without a database, and their passwords contain s3cr3t.
func runOutboxScripts(t *testing.T, names ...string) {
	server, bin := servers.Postgres(t), servers.Bin(t, "postgresql")
	roles := map[string]string{"OWNER": "owner", "APP": "app", "DRAIN": "drain"}
	for _, role := range roles {
		server.Exec(`CREATE ROLE ` + role + ` LOGIN CREATEDB PASSWORD 's3cr3t'`)
	}
	params := scriptParams("outbox")
	for _, name := range names {
		server.Exec(`CREATE DATABASE ` + name + ` OWNER owner`)
		params.Files = append(params.Files, filepath.Join(params.Dir, name+".txtar"))
	}
	setup := params.Setup
	params.Dir, params.Setup = "", func(env *testscript.Env) error {
		for variable, role := range roles {
			env.Setenv(variable, "postgres://"+role+":s3cr3t@"+server.Addr())
		}
		env.Setenv("PATH", bin+string(os.PathListSeparator)+env.Getenv("PATH"))
		env.Setenv("SPILLWAY_LISTEN", "127.0.0.1:0")
		return setup(env)
	}
	testscript.Run(t, params)
}
