//go:build clients

package main

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"io"
	"net/url"
	"os"
	"strconv"
	"strings"
	"syscall"
)

// execCLI replaces this process with the spillway command that corresponds to a worker's arguments and settings.
// The command of a transfer runs as a child instead, because its output must be translated.
func execCLI(ctx context.Context, s settings, binary, command, endpoint string, args []string) error {
	argv := []string{binary, "--endpoint", endpoint}
	if s.RetryFor != 0 {
		argv = append(argv, "--timeout", seconds(s.RetryFor).String())
	}
	if s.TokenFile != "" {
		argv = append(argv, "--token-file", s.TokenFile)
	}
	if s.StallTimeout != 0 {
		argv = append(argv, "--stall-timeout", seconds(s.StallTimeout).String())
	}
	switch command {
	case "upload":
		return uploadWithCLI(ctx, s, argv, args)
	case "download":
		return downloadWithCLI(ctx, argv, args[0])
	case "produce":
		argv = append(argv, "produce", topic)
	default:
		argv = append(argv, "consume", topic, subscription, "--follow")
		if s.Concurrency != 0 {
			argv = append(argv, "--workers", strconv.Itoa(s.Concurrency))
		}
		if s.MaxMessages != 0 {
			argv = append(argv, "--batch", strconv.Itoa(s.MaxMessages))
		}
	}
	switch command {
	case "consume":
		argv = append(argv, "--exec", fmt.Sprintf("exec %q report %q", os.Args[0], args[0]))
	case "echo":
		argv = append(argv, "--result", "--exec", fmt.Sprintf("exec %q echo-body %q", os.Args[0], args[0]))
	}
	return syscall.Exec(binary, argv, os.Environ()) // #nosec G204 G702 -- the test's own
}

// echoFromCLI is the handler that `spillway consume --result --exec` runs.
func echoFromCLI(ctx context.Context, handlerURL string) error {
	digest := sha256.New()
	if _, err := io.Copy(io.MultiWriter(os.Stdout, digest), os.Stdin); err != nil {
		return err
	}
	return reportFromCLI(ctx, handlerURL, strings.NewReader(hex.EncodeToString(digest.Sum(nil))))
}

// reportFromCLI is the handler that `spillway consume --exec` runs.
func reportFromCLI(ctx context.Context, handlerURL string, body io.Reader) error {
	query := url.Values{"id": {os.Getenv("SPILLWAY_ID")}, "key": {os.Getenv("SPILLWAY_KEY")}, "attempt": {os.Getenv("SPILLWAY_ATTEMPT")}}
	return post(ctx, handlerURL, query, body)
}
