//go:build clients

package main

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// uploadWithCLI runs `spillway produce`, and translates its result into the worker's output.
func uploadWithCLI(ctx context.Context, s settings, argv, paths []string) error {
	argv = append(argv, "produce", topic, "--format", "raw", "--by-reference", "--output", "json")
	if s.ContentType != "" {
		argv = append(argv, "--content-type", s.ContentType)
	}
	var stdin io.Reader
	if s.Pipe {
		body, err := os.ReadFile(paths[0]) // #nosec G304 G703 -- the test's own
		if err != nil {
			return err
		}
		stdin = bytes.NewReader(body)
	} else {
		argv = append(append(argv, "--key-from-name"), paths...)
	}
	var failure wire.ErrorAnswer
	err := runCLI(ctx, argv, stdin, func(line string) {
		_ = json.Unmarshal([]byte(line), &failure) // only the last line of a failed command is JSON
	})
	if err != nil {
		return &queue.Error{Op: "produce", Code: failure.Error.Code, Message: failure.Error.Message, Err: err}
	}
	for range paths {
		fmt.Fprintln(os.Stderr, "sent")
	}
	return nil
}

// downloadWithCLI runs `spillway consume --exec` until one command succeeds. A command never sees the failure of its
// download, so the line for that is derived from what consume reports.
func downloadWithCLI(ctx context.Context, argv []string, mode string) error {
	argv = append(argv, "consume", topic, subscription, "--follow", "--max", "1", "--retry-delay", "100ms",
		"--input", strings.Replace(mode, "stream", "stdin", 1), "--exec", fmt.Sprintf("exec %q read-body %q", os.Args[0], mode))
	failure := regexp.MustCompile(`^spillway: message \S+: (.*)`)
	// A failed delivery counts towards --max, so each run handles one.
	for {
		failed := false
		err := runCLI(ctx, argv, nil, func(line string) {
			if match := failure.FindStringSubmatch(line); match != nil {
				failed = true
				fmt.Fprintf(os.Stderr, "failed %s: %s\n", codeOfReport(match[1]), match[1])
			}
		})
		if !failed {
			return err
		}
	}
}

// codeOfReport recovers the error code from the text with which consume reports a failed message.
func codeOfReport(text string) queue.Code {
	switch {
	case strings.Contains(text, "checksum"):
		return queue.CodeCorrupt
	case strings.Contains(text, "has no URL"):
		return queue.CodeInvalidArgument
	case strings.HasPrefix(text, "fetch"):
		return queue.CodeUnavailable
	default:
		return queue.CodeInternal
	}
}

// runCLI runs the command line, and passes on each line of its standard error after onLine has seen it. Its standard output
// is a pipe to this process, so consume ends if a test kills the worker.
func runCLI(ctx context.Context, argv []string, stdin io.Reader, onLine func(string)) error {
	cmd := exec.CommandContext(ctx, argv[0], argv[1:]...) // #nosec G204 G702 -- the test's own
	cmd.Stdin, cmd.Stdout = stdin, io.Discard
	stderr, err := cmd.StderrPipe()
	if err != nil {
		return err
	}
	if err := cmd.Start(); err != nil {
		return err
	}
	for lines := bufio.NewScanner(stderr); lines.Scan(); {
		onLine(lines.Text())
		fmt.Fprintln(os.Stderr, lines.Text())
	}
	return cmd.Wait()
}

// readBodyFromCLI is the command that downloadWithCLI runs for each message.
func readBodyFromCLI(s settings, mode string) error {
	if contentType := os.Getenv("SPILLWAY_CONTENT_TYPE"); contentType != "" {
		fmt.Fprintln(os.Stderr, "type", contentType)
	}
	time.Sleep(seconds(s.ReadDelay))
	body := os.Stdin
	switch mode {
	case "url":
		fmt.Fprintln(os.Stderr, "url", os.Getenv("SPILLWAY_BODY_URL"))
		return nil
	case "file":
		file, err := os.Open(os.Getenv("SPILLWAY_BODY_FILE")) // #nosec G304 G703 -- the command line's temporary file
		if err != nil {
			return err
		}
		defer func() { _ = file.Close() }()
		fmt.Fprintln(os.Stderr, "downloaded")
		body = file
	}
	line, err := digestLine(body, seconds(s.ReadPause))
	if err == nil {
		fmt.Fprintln(os.Stderr, line)
	}
	return err
}
