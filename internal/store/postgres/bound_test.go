//go:build postgres

package postgres_test

import (
	"context"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/spillway-mq/spillway/internal/store/postgres"
	"github.com/spillway-mq/spillway/tests/support/servers"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

// A pooler keeps its clients' connections open while the server changes, so only the statement itself can notice.
func TestBoundRefusesAnotherServerBehindAPooler(t *testing.T) {
	t.Parallel()
	server := servers.Postgres(t)
	open(t, server.URL()) // creates the schema
	// Connect starts no monitor, which could notice first.
	db, err := postgres.Connect(t.Context(), servers.PgBouncer(t, server.URL()), postgres.Options{})
	if err != nil {
		t.Fatal(err)
	}
	defer db.Close()
	bound, ctx := db.Bind(), wait.Context(t)
	readAndWrite := func() []error {
		return []error{
			bound.Query(ctx, "read", func(pgx.Rows) error { return nil }, `SELECT 1`),
			bound.Write(ctx, "write", func(ctx context.Context, tx *postgres.Tx) error { return tx.Commit(ctx, new(pgx.Batch)) }),
		}
	}
	for _, err := range readAndWrite() {
		if err != nil {
			t.Fatal(err)
		}
	}
	server.Stop()
	server.Start()
	for _, err := range readAndWrite() {
		if err == nil || !strings.Contains(err.Error(), "leads to another server") {
			t.Errorf("got %v, want a refusal of the other server", err)
		}
	}
}

type gateIdentity struct{ name, run string }

func identityOf(db *postgres.DB) gateIdentity {
	defer db.Close()
	name, run := db.Bind().Identity()
	return gateIdentity{name, run}
}

func TestIdentityNameSurvivesRestartFailoverAndUpgrade(t *testing.T) {
	t.Parallel()
	server := servers.Postgres(t)
	first := identityOf(serve(t, server.URL()))

	server.Exec(`VACUUM FULL spillway.records`)
	server.Exec(`CREATE ROLE limited LOGIN PASSWORD 'limited' IN ROLE pg_read_all_data, pg_write_all_data;
		REVOKE EXECUTE ON FUNCTION pg_control_system, pg_walfile_name FROM PUBLIC`)
	_, host, _ := strings.Cut(server.URL(), "@")
	for route, address := range map[string]string{
		"directly": server.URL(), "through a pooler": servers.PgBouncer(t, server.URL()), "with fewer rights": "postgres://limited:limited@" + host,
	} {
		if got := identityOf(open(t, address)); got != first {
			t.Errorf("a process that connects %s has the identity %v, want %v", route, got, first)
		}
	}

	runs := map[string]bool{first.run: true}
	wantNewRun := func(event string, server *servers.PostgresServer) {
		t.Helper()
		got := identityOf(serve(t, server.URL()))
		if got.name != first.name || runs[got.run] {
			t.Errorf("the identity after %s is %v, want the name %s and a new run", event, got, first.name)
		}
		runs[got.run] = true
	}
	standby := server.Standby(t, false)
	standby.Promote()
	wantNewRun("a failover", standby)
	server.Stop()
	server.Start()
	wantNewRun("a restart", server)
	server.Exec(`GRANT EXECUTE ON FUNCTION pg_control_system, pg_walfile_name TO PUBLIC`)
	server.Stop()
	server.Upgrade()
	server.Start()
	wantNewRun("pg_upgrade", server)
}

func TestIdentityNameDiffersForEveryCopyInACluster(t *testing.T) {
	t.Parallel()
	server := servers.Postgres(t)
	names := map[string]bool{}
	wantNewName := func(what, name string) {
		t.Helper()
		if names[name] {
			t.Errorf("%s has the name %s, which is not new", what, name)
		}
		names[name] = true
	}
	running := serve(t, server.URL())
	before := running.Bind()
	original, _ := before.Identity()
	wantNewName("the original", original)
	wantNewName("another schema", identityOf(openWith(t, server.URL(), postgres.Options{Schema: "other"})).name)

	server.Exec(restoreRecords)
	wantDial(t, running, "after the restore")
	if name, _ := before.Identity(); name != original {
		t.Errorf("the Bound from before the restore has the name %s, want %s", name, original)
	}
	wantNewName("a dump that was loaded in place", identityOf(running).name)
}
