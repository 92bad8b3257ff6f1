//go:build postgres

// Package restore_test moves the data of an embedded server to PostgreSQL with the real program. TestRestoreIntoPostgres
// in tests/compat covers the remaining features, and the data of earlier versions.
package restore_test

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/spillway-mq/spillway/tests/support/process"
	"github.com/spillway-mq/spillway/tests/support/restclient"
	"github.com/spillway-mq/spillway/tests/support/servers"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

func TestMain(m *testing.M) { servers.Main(m) }

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

type object = map[string]any

// response holds the fields of any response that the tests need.
type response struct {
	Messages []struct{ Body, Receipt string }
	Results  []struct {
		DelayedID string `json:"delayed_id"`
		Error     any
	}
	Uploads []struct {
		Object, URL string
		Headers     map[string]string
	}
	Schedules []struct{ Name string }
}

func call(t *testing.T, s *process.Server, method, path string, in any) (out response) {
	t.Helper()
	c := restclient.Client{HTTP: &http.Client{Transport: s.Pool}, URL: s.URL}
	var into any = &out
	if method == http.MethodPut { // a topic or subscription has other fields with the same names
		into = nil
	}
	must(t, c.Call(t.Context(), method, "/v1/topics/"+path, in, into))
	for _, result := range out.Results {
		if result.Error != nil {
			t.Fatalf("%s %s: %v", method, path, result.Error)
		}
	}
	return out
}

// program runs commands.
type program struct {
	binary string
	env    []string
}

func (p program) command(t *testing.T, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(t.Context(), p.binary, args...)
	cmd.Env = append(os.Environ(), p.env...)
	return cmd
}

func (p program) run(t *testing.T, args ...string) string {
	t.Helper()
	out, err := p.command(t, args...).CombinedOutput()
	if err != nil {
		t.Fatalf("spillway %s: %v\n%s", args[0], err, out)
	}
	return string(out)
}

// wantFailure runs a command that must fail with the given text.
func (p program) wantFailure(t *testing.T, text string, args ...string) {
	t.Helper()
	if out, err := p.command(t, args...).CombinedOutput(); err == nil || !strings.Contains(string(out), text) {
		t.Fatalf("spillway %s: got %v and %q, want a failure with %q", args[0], err, out, text)
	}
}

// source is a backup, and what a client knows about the data in it.
type source struct {
	file string
	// waiting are the bodies that the subscription has yet to deliver, apart from those of delayed and receipt.
	waiting          []string
	receipt, delayed string
	// objects is the number of objects.
	objects int
	// upload is a presigned upload that has not been used, with the path and query of its URL.
	upload response
}

const uploaded = "sent to a URL of the embedded server"

func idempotent() object {
	return object{"messages": []object{{"body": "once"}}, "producer": object{"id": "p", "sequence": 1}}
}

// backUp fills an embedded server and backs it up while it runs. name makes its bodies unique.
func backUp(t *testing.T, p program, name string) source {
	s := process.NewWith(t, process.Options{Binary: p.binary})
	s.Start()
	defer s.Kill()
	src := source{file: filepath.Join(t.TempDir(), "backup.tar"), waiting: []string{"once"}}
	call(t, s, "PUT", "jobs", object{"delays": "allowed", "max_delay": 86400})
	call(t, s, "PUT", "jobs/subscriptions/workers", object{"visibility_timeout": 3600})
	call(t, s, "POST", "jobs/messages", object{"messages": []object{{"body": "acknowledged"}, {"body": "claimed"}}})
	claimed := call(t, s, "POST", "jobs/subscriptions/workers/claims", object{"max_messages": 2}).Messages
	call(t, s, "POST", "jobs/subscriptions/workers/ack", object{"receipts": []string{claimed[0].Receipt}})
	src.receipt = claimed[1].Receipt
	call(t, s, "POST", "jobs/messages", idempotent())
	for i, size := range []int{10, 20_000, 20_000, 900_000} { // a record, and objects in a pack
		body := fmt.Sprint(name, i, strings.Repeat("x", size))
		call(t, s, "POST", "jobs/messages", object{"messages": []object{{"body": body}}})
		src.waiting = append(src.waiting, body)
	}
	src.delayed = call(t, s, "POST", "jobs/messages", object{"messages": []object{{"body": "delayed", "delay": 3600}}}).Results[0].DelayedID
	call(t, s, "PUT", "jobs/schedules/yearly", object{"interval": 31_000_000})
	src.upload = call(t, s, "POST", "jobs/uploads", object{"objects": []object{{"size": len(uploaded)}}})
	src.upload.Uploads[0].URL = strings.TrimPrefix(src.upload.Uploads[0].URL, s.URL())
	p.run(t, "backup", src.file, "--endpoint", s.URL())
	src.objects = fsck(t, p, "--endpoint", s.URL())
	return src
}

// fsck runs a check that must find nothing, and returns the number of objects.
func fsck(t *testing.T, p program, flags ...string) int {
	t.Helper()
	var result struct{ Summary struct{ Objects int } }
	must(t, json.Unmarshal([]byte(p.run(t, append([]string{"fsck", "--bodies", "--output", "json"}, flags...)...)), &result))
	return result.Summary.Objects
}

// serve starts a server on the storage that the flags name.
func serve(t *testing.T, p program, storage []string) *process.Server {
	s := process.NewWith(t, process.Options{Binary: p.binary, Env: p.env, Args: process.PostgresArgs(storage[1], storage[2:]...)})
	s.Start()
	return s
}

// verify serves the restored storage, continues where the client stopped, and runs fsck.
func (src source) verify(t *testing.T, p program, storage []string) {
	hasBucket, objects := slices.Contains(storage, "--bucket"), src.objects
	if hasBucket {
		objects++ // the marker of its owner
	}
	if got := fsck(t, p, storage...); got != objects || got == 0 {
		t.Errorf("got %d objects, want %d", got, objects)
	}
	s := serve(t, p, storage)
	defer s.Kill()
	want := append([]string{"delayed"}, src.waiting...)
	call(t, s, "POST", "jobs/subscriptions/workers/ack", object{"receipts": []string{src.receipt}})
	call(t, s, "POST", "jobs/messages", idempotent())
	call(t, s, "PATCH", "jobs/delayed/"+src.delayed, object{"delay": 0})
	if got := call(t, s, "GET", "jobs/schedules", nil).Schedules; len(got) != 1 || got[0].Name != "yearly" {
		t.Errorf("got the schedules %v, want yearly", got)
	}
	if upload := src.upload.Uploads[0]; !hasBucket {
		req, err := http.NewRequestWithContext(t.Context(), http.MethodPut, s.URL()+upload.URL, strings.NewReader(uploaded))
		must(t, err)
		for name, value := range upload.Headers {
			req.Header.Set(name, value)
		}
		resp, err := s.Pool.RoundTrip(req)
		must(t, err)
		must(t, resp.Body.Close())
		call(t, s, "POST", "jobs/references", object{"references": []object{{"object": upload.Object, "format": "payload"}}})
		want = append(want, uploaded)
	}
	var got []string
	for {
		wait := 0
		if len(got) < len(want) {
			wait = 20
		}
		messages := call(t, s, "POST", "jobs/subscriptions/workers/claims", object{"max_messages": 100, "wait": wait}).Messages
		if len(messages) == 0 {
			break
		}
		for _, m := range messages {
			got = append(got, m.Body)
		}
	}
	slices.Sort(got)
	if !slices.Equal(got, slices.Sorted(slices.Values(want))) {
		t.Errorf("consumed %.20q, want %.20q", got, want)
	}
	fsck(t, p, storage...)
}

func connect(t *testing.T, url string) *pgx.Conn {
	conn, err := pgx.Connect(t.Context(), url)
	must(t, err)
	t.Cleanup(func() { _ = conn.Close(context.Background()) })
	return conn
}

// awaitSQL waits until an SQL condition is true.
func awaitSQL(t *testing.T, conn *pgx.Conn, condition string) {
	t.Helper()
	wait.For(t, condition, func() bool {
		var met bool
		must(t, conn.QueryRow(t.Context(), "SELECT "+condition).Scan(&met))
		return met
	})
}

// killRestore kills a restore that has copied its objects and records. Until then it excludes other restores.
func killRestore(t *testing.T, p program, file string, storage []string) {
	empty := filepath.Join(t.TempDir(), "empty.tar")
	must(t, os.WriteFile(empty, nil, 0o600))
	p.wantFailure(t, "backup", append([]string{"restore", empty}, storage...)...) // creates the schema
	conn := connect(t, storage[1])
	_, err := conn.Exec(t.Context(), `SELECT pg_advisory_lock(1);
		CREATE FUNCTION pause() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
			SET LOCAL lock_timeout = 0; PERFORM pg_advisory_xact_lock(1); RAISE 'killed';
		END $$;
		CREATE TRIGGER pause BEFORE DELETE ON spillway.settings FOR EACH ROW WHEN (OLD.name = 'restore') EXECUTE FUNCTION pause()`)
	must(t, err)
	cmd := p.command(t, append([]string{"restore", file, "--temp-dir", t.TempDir()}, storage...)...)
	must(t, cmd.Start())
	const locks = `EXISTS (SELECT FROM pg_locks JOIN pg_database d ON d.oid = database WHERE datname = current_database() AND locktype = 'advisory'`
	awaitSQL(t, conn, locks+` AND NOT granted)`)
	p.wantFailure(t, "another restore", append([]string{"restore", file}, storage...)...)
	must(t, cmd.Process.Kill())
	_ = cmd.Wait() // it was killed
	_, err = conn.Exec(t.Context(), `SELECT pg_advisory_unlock(1)`)
	must(t, err)
	awaitSQL(t, conn, `NOT `+locks+`)`)
	_, err = conn.Exec(t.Context(), `DROP FUNCTION pause CASCADE`)
	must(t, err)
}

func TestRestore(t *testing.T) {
	p := program{binary: process.Build(t)}
	first, second := backUp(t, p, "first"), backUp(t, p, "second")

	t.Run("into a database", func(t *testing.T) {
		url, temp := servers.Database(t), t.TempDir()
		data, err := os.ReadFile(first.file)
		must(t, err)
		cmd := program{p.binary, []string{"SPILLWAY_POSTGRES=" + url}}.command(t, "restore", "-", "--temp-dir", temp)
		cmd.Stdin = bytes.NewReader(data)
		config, err := pgx.ParseConfig(url)
		must(t, err)
		if out, err := cmd.CombinedOutput(); err != nil || !bytes.Contains(out, []byte(config.Database)) || bytes.Contains(out, []byte(url)) {
			t.Fatalf("got %v and %q, want a summary with the database's name but not its URL", err, out)
		}
		if left, err := os.ReadDir(temp); err != nil || len(left) > 0 {
			t.Errorf("the temporary folder has %v, error %v", left, err)
		}
		p.wantFailure(t, "use a new database", "restore", second.file, "--postgres", url)
		first.verify(t, p, []string{"--postgres", url})
	})

	t.Run("starts over through PgBouncer", func(t *testing.T) {
		url := servers.Database(t)
		killRestore(t, p, first.file, []string{"--postgres", url})
		p.wantFailure(t, "unfinished", "serve", "--listen", "127.0.0.1:0", "--postgres", url)
		p.run(t, "restore", second.file, "--postgres", servers.PgBouncer(t, url))
		second.verify(t, p, []string{"--postgres", url})
	})

	t.Run("starts over with a bucket", func(t *testing.T) {
		bucket := servers.MinIO(t)
		p := program{p.binary, bucket.Env()}
		flags := []string{"--bucket", bucket.Name, "--bucket-endpoint", bucket.Endpoint, "--region", bucket.Region}
		storage := append([]string{"--postgres", servers.Database(t)}, flags...)
		killRestore(t, p, first.file, storage)
		p.run(t, append([]string{"restore", second.file}, storage...)...)
		p.wantFailure(t, "use an empty bucket", append([]string{"restore", first.file, "--postgres", servers.Database(t)}, flags...)...)
		second.verify(t, p, storage)
	})

	t.Run("a damaged backup leaves the database usable, and a server makes it used", func(t *testing.T) {
		url, temp := servers.Database(t), t.TempDir()
		data, err := os.ReadFile(first.file)
		must(t, err)
		cut := filepath.Join(t.TempDir(), "cut.tar")
		must(t, os.WriteFile(cut, data[:len(data)/2], 0o600))
		p.wantFailure(t, "backup", "restore", cut, "--postgres", url, "--temp-dir", temp)
		must(t, os.Remove(temp)) // it must be empty
		p.wantFailure(t, "--temp-dir", "restore", first.file, "--postgres", url, "--temp-dir", temp)
		serve(t, p, []string{"--postgres", url})
		p.wantFailure(t, "use a new database", "restore", first.file, "--postgres", url)
	})

	t.Run("the environment does not redirect --data", func(t *testing.T) {
		url, dir := servers.Database(t), t.TempDir()
		program{p.binary, []string{"SPILLWAY_POSTGRES=" + url}}.run(t, "restore", first.file, "--data", dir)
		p.run(t, "fsck", "--data", dir)
		awaitSQL(t, connect(t, url), `to_regnamespace('spillway') IS NULL`)
		p.wantFailure(t, "cannot be used with --postgres", "restore", first.file, "--data", t.TempDir(), "--postgres", url)
	})
}
