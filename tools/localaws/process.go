package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"strings"
)

// runProcess runs a program until it exits or ctx ends, with its output in the file logPath. When it returns, the
// program's descendants have exited too. An error includes the end of the output.
func runProcess(ctx context.Context, env []string, logPath, name string, args ...string) error {
	output, err := os.Create(logPath) // #nosec G304 -- in our temporary folder
	if err != nil {
		return err
	}
	defer func() { _ = output.Close() }()
	cmd := exec.CommandContext(ctx, name, args...) // #nosec G204 -- go, or a program of this repository
	cmd.Env, cmd.Stdout, cmd.Stderr = env, output, output
	if err := runGroup(cmd); err != nil {
		return fmt.Errorf("%w%s", err, logTail(logPath))
	}
	return nil
}

// logTail returns the last lines of a log, formatted as the end of an error message.
func logTail(path string) string {
	const maxLines = 40
	data, _ := os.ReadFile(path) // #nosec G304 -- in our temporary folder; the error is reported without the log if it is unreadable
	text := strings.TrimSpace(string(data))
	if text == "" {
		return ""
	}
	lines := strings.Split(text, "\n")
	return "; its output ends:\n" + strings.Join(lines[max(0, len(lines)-maxLines):], "\n")
}
