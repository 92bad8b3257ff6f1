//go:build clients

package clients

import (
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/spillway-mq/spillway/tests/support/process"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

// command is a program with its first arguments and its additional environment.
type command struct {
	args, env []string
	// stopStatus is the exit status after a clean stop by SIGTERM.
	stopStatus int
}

// program is a command that runs beside the test. It is killed when the test ends.
type program struct {
	t          *testing.T
	cmd        *exec.Cmd
	stdin      io.WriteCloser
	log        string // the file that receives stdout and stderr
	exited     <-chan struct{}
	stopStatus int
}

func (c command) start(t *testing.T, args ...string) *program {
	t.Helper()
	p := &program{t: t, log: filepath.Join(t.TempDir(), "log"), stopStatus: c.stopStatus}
	p.cmd = exec.CommandContext(t.Context(), c.args[0], slices.Concat(c.args[1:], args)...) // #nosec G204 -- the tests' own
	p.cmd.Env = slices.Concat(p.cmd.Environ(), []string{"PYTHONDONTWRITEBYTECODE=", "PYTHONUNBUFFERED=1"}, c.env)
	log, err := os.Create(p.log)
	must(t, err)
	defer func() { _ = log.Close() }() // the child has its own descriptor
	p.cmd.Stdout, p.cmd.Stderr = log, log
	p.stdin, err = p.cmd.StdinPipe()
	must(t, err)
	p.exited, err = process.StartChild(p.cmd, syscall.SIGKILL)
	must(t, err)
	t.Cleanup(func() {
		<-p.exited // the end of t.Context kills it
		if out := p.output(); t.Failed() {
			t.Logf("the output of %q ends:\n%s", p.cmd.Args, out[max(0, len(out)-4000):])
		}
	})
	return p
}

func (p *program) output() string {
	p.t.Helper()
	out, err := os.ReadFile(p.log)
	must(p.t, err)
	return string(out)
}

func (p *program) writeLines(lines []string) {
	p.t.Helper()
	_, err := fmt.Fprintln(p.stdin, strings.Join(lines, "\n"))
	must(p.t, err)
}

// await polls until done returns true. It fails the test if the program exits first.
func (p *program) await(what string, done func() bool) {
	p.t.Helper()
	wait.For(p.t, what, func() bool {
		exited := p.hasExited() // before done, which then sees all that the program has done
		if done() {
			return true
		}
		if exited {
			p.t.Fatalf("waiting for %s: the program ended with %s", what, p.cmd.ProcessState)
		}
		return false
	})
}

func (p *program) hasExited() bool {
	select {
	case <-p.exited:
		return true
	default:
		return false
	}
}

// linesAfter returns the rest of each complete line of the output that starts with prefix.
func (p *program) linesAfter(prefix string) []string {
	p.t.Helper()
	var lines []string
	for line := range strings.Lines(p.output()) {
		if strings.HasPrefix(line, prefix) && strings.HasSuffix(line, "\n") {
			lines = append(lines, line[len(prefix):len(line)-1])
		}
	}
	return lines
}

func (p *program) awaitOutput(text string) {
	p.t.Helper()
	p.await(fmt.Sprintf("the output %q", text), func() bool { return strings.Contains(p.output(), text) })
}

// wait closes the program's input, waits for it to exit, and returns its exit code.
func (p *program) wait() int {
	p.t.Helper()
	_ = p.stdin.Close() // already closed if the program has exited
	wait.Receive(p.t, "the program to exit", p.exited)
	return p.cmd.ProcessState.ExitCode()
}

func (p *program) expectExit(code int) {
	p.t.Helper()
	if p.wait() != code {
		p.t.Fatalf("the program ended with %s, want exit status %d", p.cmd.ProcessState, code)
	}
}

// expectFailure expects the program to exit with an error, and its output to contain text.
func (p *program) expectFailure(text string) {
	p.t.Helper()
	if p.wait() <= 0 {
		p.t.Fatalf("the program ended with %s, want an error status", p.cmd.ProcessState)
	}
	if !strings.Contains(p.output(), text) {
		p.t.Errorf("the error does not contain %q", text)
	}
}

func (p *program) terminate() {
	p.t.Helper()
	must(p.t, p.cmd.Process.Signal(syscall.SIGTERM))
}

// stop expects the program to exit cleanly on SIGTERM.
func (p *program) stop() {
	p.t.Helper()
	p.terminate()
	p.expectExit(p.stopStatus)
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
