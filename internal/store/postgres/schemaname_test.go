//go:build postgres

package postgres_test

import (
	"context"
	"crypto/rand"
	"log/slog"
	"net/url"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/spillway-mq/spillway/internal/store/postgres"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/servers"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

// expectSchema opens a database, and verifies that it writes to the schema want and logs wantLog. An empty wantLog means that
// there must be no warning.
func expectSchema(t *testing.T, address, option, want, wantLog string) {
	t.Helper()
	var log strings.Builder
	db, err := postgres.Open(t.Context(), address, postgres.Options{Schema: option, Logger: slog.New(slog.NewTextHandler(&log, nil))})
	if err != nil {
		t.Fatal(err)
	}
	name := rand.Text()
	_, err = db.Setting(t.Context(), name, []byte("value"))
	db.Close()
	if err != nil {
		t.Fatal(err)
	}
	plain, _, _ := strings.Cut(address, "&")
	if !holds(t, connect(t, plain), `EXISTS (SELECT FROM `+pgx.Identifier{want}.Sanitize()+`.settings WHERE name = '`+name+`')`) {
		t.Errorf("the setting is not in the schema %s; the DB reports %s", want, db.Schema())
	}
	if !strings.Contains(log.String(), wantLog) || wantLog == "" && strings.Contains(log.String(), "WARN") {
		t.Errorf("logged %q, want %q", log.String(), wantLog)
	}
}

// legacyTables stand for the schema of a version that ignored search_path.
const legacyTables = `CREATE SCHEMA spillway; CREATE TABLE spillway.settings (name text PRIMARY KEY, value bytea NOT NULL);
	CREATE TABLE spillway.records (key bytea PRIMARY KEY); INSERT INTO spillway.settings VALUES ('schema_version', '1')`

func TestSearchPathSelectsTheSchemaOfANewDeployment(t *testing.T) {
	address := servers.Database(t)
	expectSchema(t, address+"&search_path=first", "", "first", "")
	expectSchema(t, address+"&options=-csearch_path%3Dsecond,public", "", "second", "")
	expectSchema(t, address+"&search_path=first", "third", "third", "")
	expectSchema(t, address, "", "spillway", "")
	expectSchema(t, address+"&search_path=first", "", "first", "")
	expectSchema(t, address+"&search_path=fourth", "", "fourth", "created an empty schema")
	expectSchema(t, address+"&search_path=public", "", "spillway", "search_path is ignored")
}

func TestLegacyDataStaysInTheDefaultSchema_Smoke(t *testing.T) {
	address := servers.Database(t)
	exec(t, connect(t, address), legacyTables+`; CREATE SCHEMA app`)
	address += "&search_path=app"
	expectSchema(t, address, "", "spillway", "search_path is ignored")
	expectSchema(t, address, "spillway", "spillway", "")
	expectSchema(t, address, "app", "app", "")
	expectSchema(t, address, "", "spillway", "search_path is ignored") // the new deployment in "app" does not redirect it
}

func TestLaterLegacySchemaDoesNotRedirectADeployment(t *testing.T) {
	address := servers.Database(t)
	expectSchema(t, address+"&search_path=app", "", "app", "")
	exec(t, connect(t, address), legacyTables)
	expectSchema(t, address+"&search_path=app", "", "app", "has since created")
}

// Had the server created its schema, a restart would select the legacy one.
func TestLegacySchemaThatAppearsDuringTheFirstStartWins(t *testing.T) {
	address := servers.Database(t)
	earlier, observer := connect(t, address), connect(t, address)
	exec(t, earlier, `BEGIN; SELECT pg_advisory_xact_lock(x'7370696c6c776179'::bigint); `+legacyTables)
	opened := make(chan error, 1)
	go func() {
		db, err := postgres.Open(t.Context(), address+"&search_path=app", postgres.Options{})
		if err == nil {
			db.Close()
		}
		opened <- err
	}()
	wait.For(t, "the server to wait for the lock", func() bool {
		return holds(t, observer, `EXISTS (SELECT FROM pg_stat_activity WHERE datname = current_database() AND wait_event = 'advisory')`)
	})
	exec(t, earlier, `COMMIT`)
	if err := wait.Receive(t, "the result", opened); !queue.Is(err, queue.KindUnavailable) {
		t.Errorf("got %v, want an error that is worth a retry", err)
	}
	expectSchema(t, address+"&search_path=app", "", "spillway", "search_path is ignored")
}

func TestSchemaNamesAreQuoted(t *testing.T) {
	address := servers.Database(t)
	for _, name := range []string{"Upper Case", "select", `a"b'c\d;$1`, "spillway.test", "größe", strings.Repeat("x", 63)} {
		expectSchema(t, address, name, name, "")
	}
	for _, name := range []string{"pg_queue", "a\x00b", strings.Repeat("x", 64)} {
		wantRefusal(t, address, postgres.Options{Schema: name}, queue.KindInvalid, "schema: ")
	}
}

func TestSchemaAppliesInEveryQueryMode(t *testing.T) {
	address := servers.Database(t)
	for _, mode := range []string{"exec", "simple_protocol", "describe_exec"} {
		db := open(t, address+"&search_path=app&default_query_exec_mode="+mode)
		var got string
		err := db.Write(t.Context(), "write", func(ctx context.Context, tx *postgres.Tx) error {
			var b pgx.Batch
			b.Queue(`SELECT $1::text FROM spillway.settings LIMIT 1`, "spillway.value").QueryRow(func(row pgx.Row) error { return row.Scan(&got) })
			return tx.Commit(ctx, &b)
		})
		if err != nil || got != "spillway.value" {
			t.Errorf("%s: got %q, %v", mode, got, err)
		}
	}
}

func TestSchemaThatAnAdministratorHasCreated(t *testing.T) {
	address := servers.Database(t)
	open(t, address) // a deployment to which the user has no access
	admin, user := connect(t, address), "user"+strings.ToLower(rand.Text())
	exec(t, admin, `CREATE USER `+user+` PASSWORD 'plain'`)
	address = changeURL(t, address, func(u *url.URL) { u.User = url.UserPassword(user, "plain") })
	wantRefusal(t, address+"&search_path=team", postgres.Options{}, queue.KindDenied, "a schema named team")

	exec(t, admin, `CREATE SCHEMA team AUTHORIZATION `+user+`; CREATE TABLE team.settings (name text, value text)`)
	wantRefusal(t, address+"&search_path=team", postgres.Options{}, queue.KindInvalid, "has other tables")
	exec(t, admin, `DROP TABLE team.settings`)
	expectSchema(t, address+"&search_path=team", "", "team", "created an empty schema")
}
