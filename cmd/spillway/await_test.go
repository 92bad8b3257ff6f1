package main

import (
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"regexp"
	"time"

	"github.com/rogpeppe/go-internal/testscript"
)

// patience is how long a script waits for an event. Only one that fails waits that long.
const patience = time.Minute

// await PATTERN FILE waits until a file has a match, as grep finds it.
// await PATTERN exec PROGRAM ARGS... runs a program until it succeeds and prints one.
func await(ts *testscript.TestScript, neg bool, args []string) {
	if neg || len(args) < 2 || len(args) > 2 && args[1] != "exec" {
		ts.Fatalf("usage: await PATTERN FILE, or await PATTERN exec PROGRAM ARGS...")
	}
	pattern, err := regexp.Compile("(?m)" + args[0])
	ts.Check(err)
	look := func() ([]byte, error) { return os.ReadFile(ts.MkAbs(args[1])) }
	if len(args) > 2 {
		look = func() ([]byte, error) { return scriptCommand(ts, args[2], args[3:]...).CombinedOutput() }
	}
	for end := time.Now().Add(patience); ; time.Sleep(20 * time.Millisecond) {
		text, err := look()
		if err == nil && pattern.Match(text) {
			return
		}
		if time.Now().After(end) {
			ts.Fatalf("no match for %#q after %v (error: %v) in:\n%s", args[0], patience, err, text)
		}
	}
}

// stall PATTERN FILE sets $STALLING to a proxy of the server that passes no call on once a file has a match. So a command
// that notes its progress there is still in the middle of its work, however late the script comes to kill it.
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
		// That the caller is gone is noticed only after the body was read.
		_, _ = io.Copy(io.Discard, r.Body)
		<-r.Context().Done()
	}))
	ts.Defer(func() {
		proxy.CloseClientConnections()
		proxy.Close()
	})
	ts.Setenv("STALLING", proxy.URL)
}
