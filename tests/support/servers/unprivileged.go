package servers

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
)

// nobody is the user and group that run PostgreSQL and PgBouncer if the tests run as root, because both refuse to run as root.
const nobody = 65534

func isRoot() bool { return os.Geteuid() == 0 }

// UnprivilegedDir creates a folder that commands from Unprivileged can write to. It is removed when the test ends.
func UnprivilegedDir(t testing.TB) string {
	t.Helper()
	dir := makeUnprivilegedDir(t)
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	return dir
}

func makeUnprivilegedDir(t testing.TB) string {
	t.Helper()
	parent := os.TempDir()
	if isRoot() {
		parent = "/tmp" // TMPDIR may be private to root
	}
	dir, err := os.MkdirTemp(parent, "spillway-server-") //nolint:usetesting // only its owner can enter t.TempDir
	if err != nil {
		t.Fatal(err)
	}
	chownUnprivileged(t, dir)
	return dir
}

// Unprivileged returns a command that runs in dir, as the user nobody if the tests run as root. It inherits only PATH, so that
// variables such as PGHOST cannot direct it to another server.
func Unprivileged(dir, program string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(context.Background(), program, args...) // #nosec G204 -- the test's own programs
	cmd.Dir = dir
	cmd.Env = []string{"PATH=" + os.Getenv("PATH"), "HOME=" + dir, "LC_ALL=C", "TZ=UTC"}
	if isRoot() {
		runAsNobody(cmd)
	}
	return cmd
}

// runUnprivileged runs a command to its end, and fails the test if the command fails.
func runUnprivileged(t testing.TB, dir, program string, args ...string) {
	t.Helper()
	if out, err := Unprivileged(dir, program, args...).CombinedOutput(); err != nil {
		t.Fatalf("%s: %v\n%s", filepath.Base(program), err, out)
	}
}

// writeUnprivileged writes a file that commands from Unprivileged can read, and returns its path.
func writeUnprivileged(t testing.TB, dir, name, content string) string {
	t.Helper()
	path := filepath.Join(dir, name)
	if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
		t.Fatal(err)
	}
	chownUnprivileged(t, path)
	return path
}

func chownUnprivileged(t testing.TB, path string) {
	t.Helper()
	if !isRoot() {
		return
	}
	if err := os.Chown(path, nobody, nobody); err != nil {
		t.Fatal(err)
	}
}
