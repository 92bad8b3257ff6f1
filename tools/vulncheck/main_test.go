package main

import (
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/tests/support/notrun"
)

// enterCheckout changes to a folder in which govulncheck prints its arguments and exits with the given code.
func enterCheckout(t *testing.T, exitCode string) {
	t.Chdir(t.TempDir())
	for file, script := range map[string]string{"tools/install": "", ".tools/bin/govulncheck": `echo "$@"; exit ` + exitCode} {
		if err := os.MkdirAll(filepath.Dir(file), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(file, []byte("#!/bin/sh\n"+script), 0o700); err != nil {
			t.Fatal(err)
		}
	}
}

func serve(t *testing.T, status int) *httptest.Server {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(status) }))
	t.Cleanup(server.Close)
	return server
}

func TestUnreachableDatabaseIsReportedAsNotRun(t *testing.T) {
	enterCheckout(t, "1")
	forbidden, closed := serve(t, http.StatusForbidden), serve(t, http.StatusOK)
	closed.Close()
	for database, reason := range map[string]string{closed.URL: closed.URL, forbidden.URL: "403 Forbidden"} {
		var out strings.Builder
		err := run(t.Context(), database, &out)
		if err != nil || !strings.HasPrefix(out.String(), notrun.Prefix+"govulncheck: ") || !strings.Contains(out.String(), reason) {
			t.Errorf("error %v and output %q, want a report with %q", err, &out, reason)
		}
	}
}

func TestReachableDatabaseIsUsed(t *testing.T) {
	for _, database := range []string{serve(t, http.StatusOK).URL, "file:///srv/vulndb"} {
		for exitCode, wantFailure := range map[string]bool{"0": false, "3": true} {
			enterCheckout(t, exitCode)
			var out strings.Builder
			err := run(t.Context(), database, &out)
			if want := "-db " + database + " ./...\n"; out.String() != want || (err != nil) != wantFailure {
				t.Errorf("exit code %s: error %v and output %q, want %q", exitCode, err, &out, want)
			}
		}
	}
}
