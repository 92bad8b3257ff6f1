package main

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"regexp"
	"strings"
	"sync/atomic"

	"github.com/rogpeppe/go-internal/testscript"
)

// targets implements "targets FILE". It fakes Lambda and a webhook at $HOOK, and appends successful calls to the file.
// Calls of $HOOK/failing fail.
func targets(ts *testscript.TestScript, _ bool, args []string) {
	calls, err := os.Create(ts.MkAbs(args[0]))
	ts.Check(err)
	var throttled atomic.Bool
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		name := strings.TrimSuffix(strings.TrimPrefix(r.URL.Path, "/2015-03-31/functions/"), "/invocations")
		switch {
		case name == "denied", name == "unreadable/configuration":
			http.Error(w, `{"Message":"User: arn:aws:sts::123456789012:assumed-role/Consume/session is not authorized"}`, http.StatusForbidden)
		case name == "absent":
			http.Error(w, `{"Message":"Function not found"}`, http.StatusNotFound)
		case name == "slow/configuration":
			_, _ = io.WriteString(w, `{"Timeout":120}`)
		case r.Method == http.MethodGet:
			_, _ = io.WriteString(w, `{"Timeout":3}`)
		case r.Header.Get("X-Amz-Invocation-Type") == "DryRun":
			w.WriteHeader(http.StatusNoContent)
		case name == "/hook/failing":
			http.Error(w, "db password expired", http.StatusInternalServerError)
		case name == "raises":
			w.Header().Set("X-Amz-Function-Error", "Unhandled")
		case name == "busy" && !throttled.Swap(true):
			w.WriteHeader(http.StatusTooManyRequests)
		default:
			_, _ = fmt.Fprintf(calls, "%s %s\n", name, body)
		}
	}))
	ts.Defer(func() {
		server.Close()
		_ = calls.Close()
	})
	for name, value := range map[string]string{
		"HOOK": server.URL + "/hook", "AWS_ENDPOINT_URL": server.URL, "AWS_EC2_METADATA_DISABLED": "true",
		"AWS_REGION": "eu-west-1", "AWS_ACCESS_KEY_ID": "none", "AWS_SECRET_ACCESS_KEY": "none",
	} {
		ts.Setenv(name, value)
	}
}

// eventReceipt implements "event-receipt FILE VARIABLE". It sets the variable to the receipt of the last call that targets has recorded.
func eventReceipt(ts *testscript.TestScript, _ bool, args []string) {
	receipts := regexp.MustCompile(`"receiptHandle":"([^"]+)"`).FindAllStringSubmatch(ts.ReadFile(args[0]), -1)
	if len(receipts) == 0 {
		ts.Fatalf("%s has no event", args[0])
	}
	ts.Setenv(args[1], receipts[len(receipts)-1][1])
}
