//go:build unix

package command_test

import (
	"context"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/spillway-mq/spillway/pkg/client"
)

// work runs one command after the other. On SIGTERM it exits as the program does when it gives up waiting.
func work(lines []string) error {
	c := newCommand("", new(output))
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, syscall.SIGTERM)
	go func() {
		<-signals
		c.Terminate()
		os.Exit(0)
	}()
	for _, c.Line = range lines {
		// The input is streamed, so a command that has read it knows that the worker has reported its start.
		if err := c.Handle(context.Background(), &client.Received{}, text(longInput)); err != nil {
			return err
		}
	}
	return nil
}

// startWorker runs work in another process, in the returned folder.
func startWorker(t *testing.T, lines ...string) (worker *os.Process, dir string) {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), os.Args[0], "worker")
	dir = t.TempDir()
	for _, line := range lines {
		cmd.Args = append(cmd.Args, `cd "$OUT"; cat >/dev/null; exec >/dev/null 2>&1; `+line)
	}
	cmd.Env = append(os.Environ(), "OUT="+dir)
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = cmd.Wait() })
	return cmd.Process, dir
}

func TestOnlyUnfinishedCommandsEndWithTheirWorker(t *testing.T) {
	t.Parallel()
	worker, dir := startWorker(t,
		`sh -c 'until [ -e ask ] || [ ! -d "$OUT" ]; do sleep 0.05; done; echo $$ >answer' &`,
		`trap 'echo $$ >cleaned; exit' TERM; sleep 600 & echo $! >child; wait`)
	child := readPID(t, filepath.Join(dir, "child"))
	_ = worker.Kill()
	awaitExit(t, child)
	awaitExit(t, readPID(t, filepath.Join(dir, "cleaned")))
	if err := os.WriteFile(filepath.Join(dir, "ask"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	readPID(t, filepath.Join(dir, "answer"))
}

func TestCommandGetsOneSIGTERMAndThenSIGKILL_Slow(t *testing.T) {
	t.Parallel()
	for _, end := range []syscall.Signal{syscall.SIGKILL, syscall.SIGTERM} {
		t.Run(end.String(), func(t *testing.T) {
			t.Parallel()
			worker, dir := startWorker(t, `trap 'echo TERM >>signals' TERM; echo $$ >shell; while [ -d "$OUT" ]; do sleep 0.05; done`)
			shell := readPID(t, filepath.Join(dir, "shell"))
			_ = worker.Signal(end)
			awaitExit(t, shell)
			if got, err := os.ReadFile(filepath.Join(dir, "signals")); string(got) != "TERM\n" {
				t.Errorf("the command got the signals %q (%v), want one SIGTERM", got, err)
			}
		})
	}
}
