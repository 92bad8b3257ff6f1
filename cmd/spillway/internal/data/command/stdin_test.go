//go:build unix

package command_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"testing/iotest"
	"time"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/data/watchdog"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

const (
	// longInput is more than a pipe holds.
	longInput = 300_000
	// publish stores its input in the folder $OUT, and renames the file if the input has ended normally. It ignores SIGTERM.
	publish = `trap '' TERM; sh -c 'echo $$ >"$OUT/pid"; cat >"$OUT/part" && mv "$OUT/part" "$OUT/whole"'; true`
)

// TestMain lets the test binary act as the watchdog, as a consumer that a test can kill, and as a program that leaves its
// process group.
func TestMain(m *testing.M) {
	var err error
	switch append(os.Args, "")[1] {
	case watchdog.Argument:
		err = watchdog.Run()
	case "consumer":
		err = newCommand(os.Args[2], new(output)).Handle(context.Background(), &client.Received{}, os.Stdin)
	case "worker":
		err = work(os.Args[2:])
	case "leave-group":
		if err = syscall.Setpgid(0, 0); err == nil {
			err = syscall.Exec("/bin/sh", []string{"sh", "-c", os.Args[2]}, os.Environ())
		}
	default:
		m.Run()
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func text(size int) io.Reader { return strings.NewReader(strings.Repeat("x", size)) }

// awaitPart waits until the command has stored longInput bytes, and returns the ID of the process that would publish them.
func awaitPart(t *testing.T, dir string) int {
	t.Helper()
	wait.For(t, "the command to read its input", func() bool {
		info, err := os.Stat(filepath.Join(dir, "part"))
		return err == nil && info.Size() == longInput
	})
	return readPID(t, filepath.Join(dir, "pid"))
}

func checkNotPublished(t *testing.T, dir string) {
	t.Helper()
	if _, err := os.Stat(filepath.Join(dir, "whole")); err == nil {
		t.Error("the command took a part of its input for all of it")
	}
}

func TestCommandGetsItsWholeInput(t *testing.T) {
	t.Parallel()
	for name, dog := range map[string]*watchdog.Client{
		"watchdog":               watchdog.New(os.Args[0]),
		"no watchdog":            nil,
		"missing watchdog":       watchdog.New(filepath.Join(t.TempDir(), "none")),
		"watchdog exits at once": watchdog.New("false"),
	} {
		for _, size := range []int{0, 1, 64 << 10, 64<<10 + 1, longInput} {
			var out output
			c := newCommand("wc -c", &out)
			c.Watchdog = dog
			err := c.Handle(t.Context(), &client.Received{}, text(size))
			if got := strings.TrimSpace(out.String()); err != nil || got != strconv.Itoa(size) {
				t.Errorf("%s: the command read %s of %d bytes: %v", name, got, size, err)
			}
		}
	}
}

func TestExitCodeDecidesIfTheCommandReadsAPart(t *testing.T) {
	t.Parallel()
	for line, want := range map[string]string{
		`head -c 1 >/dev/null`: "<nil>",
		`exit 3`:               "exit status 3",
		`exec 3<&0; sleep 600 <&3 & echo $! >"$PID_FILE"; exit 3`: "exit status 3",
	} {
		c := newCommand(line, new(output))
		if strings.Contains(line, "PID_FILE") {
			c = commandWithChild(t, line, new(output))
			c.Stdout = nil // the child would hold its pipe open
		}
		if err := c.Handle(t.Context(), &client.Received{}, text(longInput)); fmt.Sprint(err) != want {
			t.Errorf("%s: got %v, want %s", line, err, want)
		}
	}
}

func TestCommandDoesNotStartIfItsInputFailsFirst(t *testing.T) {
	t.Parallel()
	for name, size := range map[string]int{"short input": 10, "long input without a watchdog": longInput} {
		var out output
		c := newCommand("echo started", &out)
		c.Watchdog = nil
		err := c.Handle(t.Context(), &client.Received{}, io.MultiReader(text(size), iotest.ErrReader(io.ErrUnexpectedEOF)))
		if !errors.Is(err, io.ErrUnexpectedEOF) || out.String() != "" {
			t.Errorf("%s: got error %v and output %q", name, err, out.String())
		}
	}
}

func TestCommandIsKilledBeforeAPartialInputEnds(t *testing.T) {
	t.Parallel()
	cause := fmt.Errorf("the connection broke: %w", io.EOF)
	for name, canceled := range map[string]bool{"download fails": false, "claim is lost": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			ctx, cancel := context.WithCancelCause(t.Context())
			defer cancel(nil)
			dir := t.TempDir()
			c := newCommand(publish, new(output))
			c.Environ = append(c.Environ, "OUT="+dir)
			if canceled {
				c.SetOutputWait(10 * time.Millisecond)
			}
			download, server := io.Pipe()
			done := make(chan error, 1)
			go func() { done <- c.Handle(ctx, &client.Received{}, io.MultiReader(text(longInput), download)) }()
			reader := awaitPart(t, dir)
			if canceled {
				cancel(cause)
			}
			server.CloseWithError(cause)
			if err := wait.Receive(t, "Handle to return", done); !errors.Is(err, cause) {
				t.Errorf("got error %v, want %v", err, cause)
			}
			awaitExit(t, reader)
			checkNotPublished(t, dir)
		})
	}
}

// killConsumer runs line in another process, and kills that process in the middle of the input. It returns the result
// of awaitPart.
func killConsumer(t *testing.T, line, dir string) int {
	t.Helper()
	consumer := exec.CommandContext(t.Context(), os.Args[0], "consumer", line)
	consumer.Env = append(os.Environ(), "OUT="+dir, "SELF="+os.Args[0], "PUBLISH="+publish)
	download, err := consumer.StdinPipe()
	if err == nil {
		err = consumer.Start()
	}
	if err == nil {
		_, err = io.Copy(download, text(longInput))
	}
	if err != nil {
		t.Fatal(err)
	}
	reader := awaitPart(t, dir)
	_ = consumer.Process.Kill()
	_ = consumer.Wait()
	return reader
}

func TestCommandIsKilledWithTheConsumer(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	awaitExit(t, killConsumer(t, publish, dir))
	checkNotPublished(t, dir)
}

// timeout(1) leaves the process group, so the kill does not reach the program that it runs.
func TestInputStaysOpenForAReaderOutsideTheGroup_Slow(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	reader := killConsumer(t, `echo $$ >"$OUT/shell"; "$SELF" leave-group "$PUBLISH"; true`, dir)
	group, err := syscall.Getpgid(reader)
	if err != nil {
		t.Fatalf("the reader has exited: %v", err)
	}
	defer func() { _ = syscall.Kill(-group, syscall.SIGKILL) }()
	awaitExit(t, readPID(t, filepath.Join(dir, "shell")))
	time.Sleep(500 * time.Millisecond) // nothing signals that the input has not ended
	checkNotPublished(t, dir)
}
