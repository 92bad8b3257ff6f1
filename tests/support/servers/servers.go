// Package servers runs the real servers that tools/servers installs, for tests with the build tag postgres or localstacks3.
//
// Every server listens on a free port of 127.0.0.1, requires a password unless it is a proxy, etcd or LocalStack, and is stopped when its test ends.
package servers

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/tests/support/process"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

// logTailBytes is how much of the end of a server's log a failed test prints.
const logTailBytes = 4000

// startDir is the test binary's initial working directory, which is inside the repository.
var startDir, _ = os.Getwd()

// Bin returns the folder with the programs of a package that tools/servers installs. It fails the test if the package is missing.
func Bin(t testing.TB, name string) string {
	t.Helper()
	for dir := startDir; dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		// The user nobody may be able to reach only the target of a link.
		if bin, err := filepath.EvalSymlinks(filepath.Join(dir, ".tools", "servers", name, "bin")); err == nil {
			return bin
		}
	}
	t.Fatalf("%s is not installed: run `tools/servers %s`", name, name)
	return ""
}

// daemon is a running server process.
type daemon struct {
	cmd    *exec.Cmd
	log    string
	exited <-chan struct{}
}

// startDaemon starts cmd with its output appended to the file log. The process receives onExit if the test binary dies.
func startDaemon(t testing.TB, cmd *exec.Cmd, log string, onExit syscall.Signal) *daemon {
	t.Helper()
	out, err := os.OpenFile(log, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600) // #nosec G304 -- in the test's own folder
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = out.Close() }()
	cmd.Stdout, cmd.Stderr = out, out
	exited, err := process.StartChild(cmd, onExit)
	if err != nil {
		t.Fatalf("start %s: %v", cmd.Path, err)
	}
	return &daemon{cmd: cmd, log: log, exited: exited}
}

// await calls check until it succeeds. It fails the test if the process exits first.
func (d *daemon) await(t testing.TB, what string, check func(context.Context) error) {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), wait.Limit)
	defer cancel()
	var err error
	wait.Until(func() bool {
		err = check(ctx)
		return err == nil || d.hasExited()
	})
	switch {
	case err == nil:
	case d.hasExited():
		t.Fatalf("wait for %s: the server exited with %s\n%s", what, d.cmd.ProcessState, logTail(d.log))
	default:
		t.Fatalf("wait for %s: %v\n%s", what, err, logTail(d.log))
	}
}

func (d *daemon) hasExited() bool {
	select {
	case <-d.exited:
		return true
	default:
		return false
	}
}

// stop sends sig and waits for the process to exit. It kills a process that takes longer than wait.Limit.
func (d *daemon) stop(sig syscall.Signal) {
	if d == nil {
		return
	}
	_ = d.cmd.Process.Signal(sig)
	select {
	case <-d.exited:
	case <-time.After(wait.Limit):
		_ = d.cmd.Process.Kill()
		<-d.exited
	}
}

func logTail(path string) string {
	log, err := os.ReadFile(path) // #nosec G304 -- in the test's own folder
	if err != nil {
		return err.Error()
	}
	return fmt.Sprintf("%s ends:\n%s", path, log[max(0, len(log)-logTailBytes):])
}
