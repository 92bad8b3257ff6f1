package main

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/spillway-mq/spillway/tests/support/wait"
)

func TestRunProcessLeavesNoDescendant(t *testing.T) {
	// The descendant ignores SIGTERM, and outlives its parent.
	const start = `trap '' TERM; sleep 600 & trap - TERM; echo $!; `
	for name, end := range map[string]string{"failure": "exit 3", "interrupt": "wait"} {
		t.Run(name, func(t *testing.T) {
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			logPath, result := filepath.Join(t.TempDir(), "log"), make(chan error, 1)
			go func() { result <- runProcess(ctx, os.Environ(), logPath, "sh", "-c", start+end) }()
			var pid int
			wait.NoError(t, "the descendant's ID", func() (err error) {
				output, _ := os.ReadFile(logPath)
				pid, err = strconv.Atoi(strings.TrimSpace(string(output)))
				return err
			})
			if name == "interrupt" {
				cancel()
			}
			if err := wait.Receive(t, "the result", result); err == nil || !strings.HasSuffix(err.Error(), "\n"+strconv.Itoa(pid)) {
				t.Errorf("got %v, want an error with the output", err)
			}
			if err := syscall.Kill(pid, 0); !errors.Is(err, syscall.ESRCH) {
				t.Errorf("the descendant %d still exists: %v", pid, err)
			}
		})
	}
}
