package main

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"regexp"
	"strings"

	"github.com/rogpeppe/go-internal/testscript"

	"github.com/spillway-mq/spillway/tests/support/wait"
)

// await implements two script commands. "await PATTERN FILE" waits until the file matches, as with grep. "await PATTERN
// exec PROGRAM ARGS..." runs the program until it succeeds and its output matches. Later commands can check the
// stdout and stderr of that run.
func await(ts *testscript.TestScript, neg bool, args []string) {
	if neg || len(args) < 2 || len(args) > 2 && args[1] != "exec" {
		ts.Fatalf("usage: await PATTERN FILE, or await PATTERN exec PROGRAM ARGS...")
	}
	pattern, err := regexp.Compile("(?m)" + args[0])
	ts.Check(err)
	what := fmt.Sprintf("a match for %#q", args[0])
	if len(args) == 2 {
		wait.NoError(ts, what, func() error {
			text, err := os.ReadFile(ts.MkAbs(args[1]))
			if err == nil && !pattern.Match(text) {
				return fmt.Errorf("the file contains:\n%s", text)
			}
			return err
		})
		return
	}
	wait.NoError(ts, what, func() error {
		var stdout, stderr strings.Builder
		cmd := scriptCommand(ts, args[2], args[3:]...)
		cmd.Stdout, cmd.Stderr = &stdout, &stderr
		err := cmd.Run()
		output := stdout.String() + stderr.String()
		if err != nil {
			return fmt.Errorf("%w:\n%s", err, output)
		}
		if !pattern.MatchString(output) {
			return fmt.Errorf("the output is:\n%s", output)
		}
		_, _ = io.WriteString(ts.Stdout(), stdout.String())
		_, _ = io.WriteString(ts.Stderr(), stderr.String())
		return nil
	})
}

// stall implements "stall PATTERN FILE". It sets $STALLING to a proxy for the server that stops forwarding requests
// once the file matches. A command that saves its progress in that file is thus still running, however late the script
// kills it.
func stall(ts *testscript.TestScript, neg bool, args []string) {
	if neg || len(args) != 2 {
		ts.Fatalf("usage: stall PATTERN FILE")
	}
	pattern, err := regexp.Compile("(?m)" + args[0])
	ts.Check(err)
	server, err := url.Parse(ts.Getenv("SPILLWAY_ENDPOINT"))
	ts.Check(err)
	file, pass := ts.MkAbs(args[1]), httputil.NewSingleHostReverseProxy(server)
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if text, err := os.ReadFile(file); err != nil || !pattern.Match(text) {
			pass.ServeHTTP(w, r)
			return
		}
		// The server detects a disconnected client only after the body was read.
		_, _ = io.Copy(io.Discard, r.Body)
		<-r.Context().Done()
	}))
	ts.Defer(func() {
		proxy.CloseClientConnections()
		proxy.Close()
	})
	ts.Setenv("STALLING", proxy.URL)
}

// meanwhile implements "meanwhile SUFFIX PATH BODY". It sets $MEANWHILE to a proxy for the server that posts BODY to PATH
// before it forwards a request whose path ends with SUFFIX.
func meanwhile(ts *testscript.TestScript, neg bool, args []string) {
	if neg || len(args) != 3 {
		ts.Fatalf("usage: meanwhile SUFFIX PATH BODY")
	}
	server, err := url.Parse(ts.Getenv("SPILLWAY_ENDPOINT"))
	ts.Check(err)
	pass := httputil.NewSingleHostReverseProxy(server)
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if strings.HasSuffix(r.URL.Path, args[0]) {
			other := httptest.NewRequestWithContext(r.Context(), http.MethodPost, server.JoinPath(args[1]).String(), strings.NewReader(args[2]))
			other.Header.Set("Content-Type", "application/json")
			pass.ServeHTTP(httptest.NewRecorder(), other)
		}
		pass.ServeHTTP(w, r)
	}))
	ts.Defer(proxy.Close)
	ts.Setenv("MEANWHILE", proxy.URL)
}
