//go:build postgres

package pgoutbox

import (
	"os"
	"testing"

	"github.com/spillway-mq/spillway/internal/store/postgres"
	"github.com/spillway-mq/spillway/tests/support/servers"
)

// loadVersion1 loads a dump with pending rows, and revokes the privileges of PUBLIC as its installation did.
func (f *fixture) loadVersion1() {
	f.exec(string(must(os.ReadFile("testdata/77cf7a7.sql"))))
	f.exec(`REVOKE ALL ON ALL FUNCTIONS IN SCHEMA spillway FROM PUBLIC`)
}

func TestUpgradeKeepsTheOwnerAndTheGrants(t *testing.T) {
	f := connect(t, servers.Postgres(t).URL())
	f.exec(`CREATE ROLE owner; CREATE ROLE app; CREATE ROLE drain; CREATE ROLE other; GRANT CREATE ON DATABASE postgres TO owner`)
	as := func(role string) *fixture { return connect(t, f.url+"&role="+role) }
	owner, app, drain, other := as("owner"), as("app"), as("drain"), as("other")
	owner.loadVersion1()
	owner.exec(`SELECT spillway.grant_enqueue('app'), spillway.grant_drain('drain'); GRANT USAGE ON SCHEMA spillway TO other`)
	f.want("changed", must(f.Install(f.ctx, Grants{})), true)

	app.exec(`SELECT spillway.enqueue('t', 'a', 7), spillway.replace('t', 'n', 'b', headers => '{}'::json), spillway.cancel('t', 'n')`)
	app.wantRefused(`SELECT spillway.outbox_insert('cancel', 't', '', NULL, NULL, NULL, NULL, 'n')`, "42501", "")
	drain.wantRefused(`SELECT spillway.cancel('t', 'n')`, "42501", "")
	other.wantRefused(`SELECT spillway.cancel('t', 'n')`, "42501", "")
	f.want("bodies", append(drain.drain(), drain.drain()...), "[numbered waiting a b ]")

	must(owner.Install(f.ctx, Grants{Enqueue: []string{"public"}}))
	must(owner.Install(f.ctx, Grants{}))
	other.exec(`SELECT spillway.cancel('t', 'n')`)
}

func TestUpgradeAndEnqueueDoNotWaitForEachOther(t *testing.T) {
	f := connect(t, servers.Database(t))
	f.loadVersion1()
	long, short := connect(t, f.url), connect(t, f.url)
	long.exec(`BEGIN; SELECT spillway.enqueue('t', 'before')`)
	f.exec(`BEGIN; SET LOCAL lock_timeout = '1s';` + SQL())
	short.exec(`SET lock_timeout = '1s'; SELECT spillway.enqueue('t', 'during')`)
	f.exec(`COMMIT`)
	long.exec(`SELECT spillway.enqueue('t', 'after'); COMMIT`)
	f.want("bodies", append(f.drain(), f.drain()...), "[numbered waiting before during after]")
}

func TestSingleStatementCanBePrepared(t *testing.T) {
	f := connect(t, servers.Postgres(t).URL())
	f.exec(`CREATE ROLE "$outbox$ $outbox_sql$"`)
	for _, sql := range []string{
		SingleStatement(SQL() + GrantSQL(Grants{Enqueue: []string{"$outbox$ $outbox_sql$"}})),
		`SET ROLE "$outbox$ $outbox_sql$"`, `SELECT spillway.cancel('t', 'n')`, `RESET ROLE`, `DELETE FROM spillway.outbox`, UninstallSQL(),
	} {
		f.want("error", f.conn.PgConn().ExecParams(f.ctx, sql, nil, nil, nil, nil).Read().Err, nil)
	}
	f.want("schema", f.value(`SELECT to_regnamespace('spillway')::text`), nil)
}

func TestUninstallLeavesTheStorageAndUnsentRows(t *testing.T) {
	const objects = `SELECT string_agg(name, ' ' ORDER BY name) FROM (
		SELECT relname, relnamespace FROM pg_class UNION ALL SELECT proname, pronamespace FROM pg_proc
		UNION ALL SELECT typname, typnamespace FROM pg_type) o (name, schema) WHERE schema = 'spillway'::regnamespace`
	f := connect(t, servers.Database(t))
	f.exec(UninstallSQL())
	must(postgres.Open(f.ctx, f.url, postgres.Options{})).Close()
	storage := f.value(objects)
	must(f.Install(f.ctx, Grants{}))

	// The row commits after the migration has taken its snapshot.
	f.exec(`BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1`)
	connect(t, f.url).exec(`SELECT spillway.enqueue('t', 'a')`)
	f.wantRefused(UninstallSQL(), "55000", "spillway.outbox has unsent rows")
	f.exec(`ROLLBACK`)
	f.finishWith(f.take(), "invalid")
	f.wantRefused(UninstallSQL(), "55000", "spillway.outbox_rejected has unsent rows")
	f.exec(`DELETE FROM spillway.outbox_rejected; CREATE VIEW backlog AS SELECT FROM spillway.outbox`)
	f.wantRefused(UninstallSQL(), "2BP01", "")
	f.exec(`DROP VIEW backlog;` + UninstallSQL())
	f.want("objects", f.value(objects), storage)

	old := connect(t, servers.Database(t))
	old.loadVersion1()
	old.exec(`TRUNCATE spillway.outbox, spillway.outbox_rejected;` + UninstallSQL())
	old.want("schema", old.value(`SELECT to_regnamespace('spillway')::text`), nil)
}
