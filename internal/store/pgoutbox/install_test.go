//go:build postgres

package pgoutbox

import (
	"errors"
	"net/url"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/spillway-mq/spillway/internal/store/postgres"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/servers"
)

func (f *fixture) wantRefused(sql, code, text string) {
	f.t.Helper()
	_, err := f.conn.Exec(f.ctx, sql)
	if e, ok := errors.AsType[*pgconn.PgError](err); !ok || e.Code != code || !strings.Contains(e.Message, text) {
		f.t.Errorf("%.100s: got %v, want %s with %q", sql, err, code, text)
	}
}

func TestEnqueueArguments_Smoke(t *testing.T) {
	f := installed(t)
	f.exec(`BEGIN; SELECT spillway.enqueue('t', 'rolled back'); ROLLBACK`)
	f.exec(`SELECT spillway.enqueue('t', '\x41'), spillway.enqueue('t', '\x41'::bytea), spillway.enqueue('t', '{"a":1}'::json, NULL, NULL),
		spillway.enqueue('t', '{"a":1}'::jsonb, '', '{}'), spillway.enqueue('t'::varchar, 'é'::varchar, headers => 'null')`)
	f.exec(`SELECT spillway.enqueue($1, $2)`, "t", []byte("bytes"))
	f.want("bodies", f.drain(), `[\x41 A {"a":1} {"a": 1} é bytes]`)

	at := time.Now().Add(time.Hour).Truncate(time.Second)
	f.exec(`SELECT spillway.enqueue($1, $2, $3, $4, delay => $5, dedup_id => $6)`, "t", "b", "k", map[string]string{"h": "v"}, 25*time.Hour, "d")
	f.exec(`SELECT spillway.enqueue('t', '', deliver_at => $1)`, at)
	rows := f.take().Rows
	f.want("first", []any{rows[0].Key, rows[0].Headers, *rows[0].Delay, rows[0].DedupID}, "[k map[h:v] 25h0m0s d]")
	f.want("enqueued in order", rows[0].Enqueued.Before(rows[1].Enqueued) && rows[1].Enqueued.Before(at), true)
	f.want("second", rows[1].Delay == nil && rows[1].Headers == nil && rows[1].DeliverAt.Equal(at), true)

	for args, field := range map[string]string{
		`NULL, 'b'`: "topic", `'a b', 'b'`: "topic", `'t', NULL`: "body", `'t', repeat('x', 8388609)`: "body",
		`'t', 'b', repeat('k', 1025)`: "key", `'t', 'b', 'k', '[]'`: "headers", `'t', 'b', 'k', '{"a":"","b":1}'`: "headers",
		`'t', 'b', 'k', '{"a":["x"]}'`: "headers", `'t', 'b', 'k', '{"a":null}'`: "headers", `'t', 'b', delay => '-1s'`: "delay",
		`'t', 'b', delay => '1s', deliver_at => now()`: "delay", `'t', 'b', deliver_at => '-infinity'`: "deliver_at",
		`'t', 'b', dedup_id => repeat('d', 129)`: "dedup_id",
	} {
		f.wantRefused(`SELECT spillway.enqueue(`+args+`)`, "22023", "spillway.enqueue: "+field)
	}
}

func TestEnqueueRejectsTextThatHasNoUTF8Form(t *testing.T) {
	server := connect(t, servers.Postgres(t).URL())
	for encoding, code := range map[string]string{"WIN1252": "22P05", "SQL_ASCII": "22021"} {
		server.exec(`CREATE DATABASE "` + encoding + `" ENCODING '` + encoding + `' LOCALE 'C' TEMPLATE template0`)
		address := must(url.Parse(server.url))
		address.Path = "/" + encoding
		f := connect(t, address.String())
		must(f.Install(f.ctx, Grants{}))
		for _, argument := range []string{`key => E'\x81'`, `headers => jsonb_build_object('h', E'\x81')`, `dedup_id => E'\x81'`} {
			f.wantRefused(`SELECT spillway.enqueue('t', 'b', `+argument+`)`, code, "UTF8")
		}
		f.exec(`SELECT spillway.enqueue('t', 'b', convert_from('\x636cc3a9', 'UTF8'))`)
		f.want("key", f.take().Rows[0].Key, "clé")
	}
}

func TestInstallNeedsTheOwnerOfTheSchema(t *testing.T) {
	f := connect(t, servers.Postgres(t).URL())
	f.exec(`CREATE ROLE other; CREATE SCHEMA spillway`)
	_, err := connect(t, f.url+"&role=other").Install(f.ctx, Grants{})
	if !queue.Is(err, queue.KindDenied) || !strings.Contains(err.Error(), "must own the schema spillway") {
		t.Errorf("got %v, want the advice to use the schema's owner", err)
	}
}

func TestInstallIsIdempotentAndVersioned(t *testing.T) {
	f := connect(t, servers.Database(t))
	f.exec("BEGIN;" + SQL() + "ROLLBACK")
	_, err := f.State(f.ctx)
	f.want("not installed", queue.Is(err, queue.KindNotFound), true)
	f.want("changed", must(f.Install(f.ctx, Grants{})), true)
	f.exec(`SELECT spillway.enqueue('t', 'kept')`)
	state := must(f.State(f.ctx))
	f.want("changed", must(f.Install(f.ctx, Grants{})), false)
	f.want("state", must(f.State(f.ctx)), state)
	f.want("bodies", f.drain(), "[kept]")
	f.want("has a driver's placeholder", strings.ContainsAny(SQL()+UninstallSQL(), "%?"), false)
	f.want("a placeholder of SQLAlchemy", regexp.MustCompile(`:\w+`).FindString(SQL()+UninstallSQL()), "")

	f.exec(`CREATE OR REPLACE FUNCTION spillway.outbox_version() RETURNS integer LANGUAGE sql AS 'SELECT 4'`)
	f.wantRefused(SQL(), "P0001", "newer version")
	f.wantRefused(UninstallSQL(), "P0001", "newer version")
	_, err = f.State(f.ctx)
	f.want("newer version", queue.Is(err, queue.KindInvalid), true)
}

func TestOutboxWorksAfterASchemaOnlyDump(t *testing.T) {
	original, f, bin := installed(t), connect(t, servers.Database(t)), servers.Bin(t, "postgresql")
	file := filepath.Join(t.TempDir(), "structure.sql")
	must(exec.Command(filepath.Join(bin, "pg_dump"), "--schema-only", "-x", "-O", "-f", file, original.url).Output())
	must(exec.Command(filepath.Join(bin, "psql"), "-v", "ON_ERROR_STOP=1", "-f", file, f.url).Output())
	f.exec(`SELECT spillway.enqueue('t', 'a')`)
	f.want("bodies", f.drain(), "[a]")
	f.want("same ID", must(f.State(f.ctx)).ID == must(original.State(f.ctx)).ID, false)
}

func TestOutboxSharesItsSchemaWithTheStorage(t *testing.T) {
	for _, f := range []*fixture{installed(t), connect(t, servers.Database(t))} {
		must(postgres.Open(f.ctx, f.url, postgres.Options{})).Close()
		must(f.Install(f.ctx, Grants{}))
		f.exec(`SELECT spillway.enqueue('t', 'a')`)
		f.want("bodies", f.drain(), "[a]")
	}
}

func TestOutboxGrants(t *testing.T) {
	f := connect(t, servers.Postgres(t).URL())
	f.exec(`CREATE ROLE "app's"; CREATE ROLE drain`)
	must(f.Install(f.ctx, Grants{Enqueue: []string{"app's"}, Drain: []string{"drain"}}))
	f.want("public functions", f.value(`SELECT count(*) FROM pg_proc
		WHERE pronamespace = 'spillway'::regnamespace AND has_function_privilege('public', oid, 'EXECUTE')`), 0)
	f.exec(`SET ROLE "app's"; SELECT spillway.enqueue('t', 'a')`)
	f.wantRefused(`SELECT FROM spillway.outbox`, "42501", "")

	drain := connect(t, f.url+"&role=drain")
	drain.wantRefused(`SELECT spillway.enqueue('t', 'b')`, "42501", "")
	f.want("backlog", must(drain.Stats(f.ctx)).Backlog, 1)
	f.want("bodies", drain.drain(), "[a]")
	f.want("retried", must(drain.Retry(f.ctx, Filter{})), 0)
	f.want("stop", drain.SetStopped(f.ctx, must(drain.State(f.ctx)).Token, "reason"), nil)
	f.want("resumed", must(drain.Resume(f.ctx)), true)
}
