//go:build postgres

package failover

import (
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/tests/support/fakes3"
	"github.com/spillway-mq/spillway/tests/support/process"
	"github.com/spillway-mq/spillway/tests/support/servers"
	"github.com/spillway-mq/spillway/tests/support/targets"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

// program is the path of one version's binary.
type program string

// TestFormatLevelWithAnOlderVersion checks when level6Version may use a database, and when it is locked out.
func TestFormatLevelWithAnOlderVersion(t *testing.T) {
	previous, current := program(process.BuildCommit(t, level6Version)), program(process.Build(t))

	t.Run("upgrade and restore", func(t *testing.T) {
		const step = "spillway format-level --raise 10 --postgres URL"
		db := servers.Database(t)
		old := previous.serve(t, db)
		upgraded := current.serve(t, db)
		wait.For(t, "the old server to register, and to read the registration of the new one", func() bool {
			return strings.Contains(current.expect(t, 0, "", "servers", "--endpoint", upgraded.URL()), old.Addr) &&
				strings.Contains(previous.expect(t, 0, "", "servers", "--endpoint", old.URL()), upgraded.Addr)
		})
		for _, want := range []string{step, "readers can skip messages"} {
			expectInLog(t, upgraded, want)
			current.expect(t, 0, want, "status", "--endpoint", upgraded.URL())
			current.expect(t, 0, want, "doctor", "--postgres", db)
		}
		current.expect(t, 4, old.Addr, "format-level", "--postgres", db, "--raise", "10", "--yes")
		stopServer(t, old)
		stopServer(t, previous.serve(t, db))

		before, after := filepath.Join(t.TempDir(), "before.tar"), filepath.Join(t.TempDir(), "after.tar")
		current.expect(t, 0, "", "backup", before, "--postgres", db)
		current.expect(t, 0, "cannot see", "format-level", "--postgres", db, "--raise", "10", "--yes")
		previous.expectLockedOut(t, db)
		if out := current.expect(t, 0, "", "status", "--endpoint", upgraded.URL()); strings.Contains(out, step) {
			t.Errorf("status still names the step:\n%s", out)
		}
		current.expect(t, 0, "", "backup", after, "--postgres", db)

		rolledBack, moved := servers.Database(t), servers.Database(t)
		current.expect(t, 0, "", "restore", before, "--postgres", rolledBack)
		previous.serve(t, rolledBack)
		current.expect(t, 0, "", "restore", after, "--postgres", moved)
		previous.expectLockedOut(t, moved)
		current.serve(t, moved)
	})

	t.Run("new database", func(t *testing.T) {
		db := servers.Database(t)
		current.serve(t, db)
		previous.expectLockedOut(t, db)
	})

	t.Run("server that is not registered", func(t *testing.T) {
		database := servers.Postgres(t)
		old := previous.serve(t, database.URL())
		previous.expect(t, 0, "", "topic", "create", "orders", "--endpoint", old.URL())
		stopServer(t, old)
		database.Exec(`DELETE FROM spillway.records WHERE position('format'::bytea IN key) > 0`)
		old.Start()
		current.expect(t, 0, "no server registers", "format-level", "--postgres", database.URL(), "--raise", "10", "--yes")
		wait.For(t, "the old server to stop being ready", func() bool {
			response, err := (&http.Client{Transport: old.Pool}).Get(old.URL() + "/readyz")
			if err != nil {
				t.Fatal(err)
			}
			_ = response.Body.Close()
			return response.StatusCode == http.StatusServiceUnavailable
		})
	})
}

// TestFormatLevelWithThePreviousLevel_Smoke checks that previousVersion can use its database until an operator raises the
// level.
func TestFormatLevelWithThePreviousLevel_Smoke(t *testing.T) {
	previous, current := program(process.BuildCommit(t, previousVersion)), program(process.Build(t))
	targets.ParallelUnlessExact(t) // after the builds, which the other tests then find in the cache
	db := servers.Database(t)
	old, upgraded := previous.serve(t, db), current.serve(t, db)
	wait.For(t, "the old server to register", func() bool {
		return strings.Contains(current.expect(t, 0, "", "servers", "--endpoint", upgraded.URL()), old.Addr)
	})
	current.expect(t, 0, "has format level 9", "format-level", "--postgres", db)
	current.expect(t, 4, old.Addr, "format-level", "--postgres", db, "--raise", "10", "--yes")
	stopServer(t, old)
	stopServer(t, previous.serve(t, db))
	current.expect(t, 0, "those that still run fail on any record", "format-level", "--postgres", db, "--raise", "10", "--yes")
	previous.expectLockedOut(t, db)
}

// TestRaiseChoosesTheStore_Smoke raises a database of previousVersion that shares its bucket with a copy.
func TestRaiseChoosesTheStore_Smoke(t *testing.T) {
	previous, current := program(process.BuildCommit(t, previousVersion)), program(process.Build(t))
	targets.ParallelUnlessExact(t)
	database := servers.Postgres(t)
	handler, _ := fakes3.New(t)
	bucket := fakes3.Serve(t, handler)
	flags := []string{"--bucket", bucket.Name, "--bucket-endpoint", bucket.Endpoint}
	env := bucket.Env()
	url := func(name string) string {
		return strings.Replace(database.URL(), database.Addr()+"/postgres", database.Addr()+"/"+name, 1)
	}
	formatLevel := func(name string, code int, text string, args ...string) {
		t.Helper()
		current.expectWith(t, env, code, text, slices.Concat([]string{"format-level", "--postgres", url(name)}, flags, args)...)
	}
	database.Exec(`CREATE DATABASE original`)
	for _, p := range []program{previous, current} { // an upgraded server must not choose its store
		s := process.NewWith(t, process.Options{Binary: string(p), Env: env, Args: process.PostgresArgs(url("original"), flags...)})
		s.Start()
		stopServer(t, s)
	}
	database.Exec(`CREATE DATABASE staging TEMPLATE original`)
	original := "database " + database.Addr() + "/original"
	warning := "only PostgreSQL " + original + " will delete from bucket " + bucket.Name + ", so this must not be run on a copy"

	formatLevel("original", 2, warning+"; confirm it with --yes", "--raise", "10")
	formatLevel("staging", 2, "/staging may be a copy", "--raise", "10")
	formatLevel("original", 0, "level 9; this version supports up to level 10\nthe deletion gate is unprotected")
	formatLevel("original", 0, warning, "--raise", "10", "--yes")
	formatLevel("original", 0, "level 10\nthe deletion gate is open: only "+original+" deletes", "--raise", "10")

	formatLevel("staging", 4, "the chosen store is "+original, "--raise", "10")
	formatLevel("staging", 4, "spillway takeover --postgres", "--raise", "10", "--yes")
	formatLevel("staging", 0, "level 9; this version supports up to level 10\nthe deletion gate is closed")
	formatLevel("original", 0, `"state": "open"`, "-o", "json")
}

func (p program) server(t *testing.T, db string) *process.Server {
	return process.NewWith(t, process.Options{Binary: string(p), Args: process.PostgresArgs(db)})
}

func (p program) serve(t *testing.T, db string) *process.Server {
	t.Helper()
	s := p.server(t, db)
	s.Start()
	return s
}

func (p program) expectLockedOut(t *testing.T, db string) {
	t.Helper()
	s := p.server(t, db)
	if s.TryStart() == nil {
		t.Fatal("the previous version has started")
	}
	expectInLog(t, s, "upgrade Spillway")
}

// expect runs a command, checks its exit code and that its output contains text, and returns the output.
func (p program) expect(t *testing.T, code int, text string, args ...string) string {
	t.Helper()
	return p.expectWith(t, nil, code, text, args...)
}

// expectWith is expect with additional environment variables.
func (p program) expectWith(t *testing.T, env []string, code int, text string, args ...string) string {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), string(p), args...)
	cmd.Env = append(os.Environ(), env...)
	out, err := cmd.CombinedOutput()
	if cmd.ProcessState.ExitCode() != code || !strings.Contains(string(out), text) {
		t.Fatalf("spillway %s: got %v, want exit code %d and %q:\n%s", args[0], err, code, text, out)
	}
	return string(out)
}

func expectInLog(t *testing.T, s *process.Server, text string) {
	t.Helper()
	if log, err := os.ReadFile(s.Log()); err != nil || !strings.Contains(string(log), text) {
		t.Errorf("the log lacks %q (error %v)", text, err)
	}
}

func stopServer(t *testing.T, s *process.Server) {
	t.Helper()
	if err := s.Stop(wait.Limit); err != nil {
		t.Fatal(err)
	}
}
