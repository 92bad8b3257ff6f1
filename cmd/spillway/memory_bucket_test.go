package main

import (
	"net/http"
	"strings"
	"testing"

	"github.com/rogpeppe/go-internal/testscript"

	"github.com/spillway-mq/spillway/tests/support/fakes3"
)

// memoryBucket implements "memory-bucket". It serves the empty S3 bucket "backups" at $AWS_ENDPOINT_URL, and the same bucket at
// $WITHOUT_BODIES, where the files with a backup's objects cannot be found.
func memoryBucket(ts *testscript.TestScript, _ bool, _ []string) {
	t := ts.Value(testKey{}).(testing.TB)
	handler, _ := fakes3.New(t)
	ts.Setenv("AWS_ENDPOINT_URL", fakes3.Serve(t, handler).Endpoint)
	ts.Setenv("WITHOUT_BODIES", fakes3.Serve(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if strings.Contains(r.URL.Path, "/objects/") {
			http.Error(w, "<Error><Code>NoSuchKey</Code></Error>", http.StatusNotFound)
			return
		}
		handler.ServeHTTP(w, r)
	})).Endpoint)
	ts.Setenv("AWS_ACCESS_KEY_ID", "dummy")
	ts.Setenv("AWS_SECRET_ACCESS_KEY", "dummy")
}
