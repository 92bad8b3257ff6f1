package cli

import (
	"bytes"
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/memnet"
)

// TestListingTimeoutAppliesPerPage verifies that --timeout applies to each page, and that a listing prints the messages
// it has received.
func TestListingTimeoutAppliesPerPage(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		const pages, each, timeout = 4, 400 * time.Millisecond, "1s"
		server := memnet.Serve(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			n, _ := strconv.Atoi(r.URL.Query().Get("cursor"))
			time.Sleep(each)
			next := ""
			if n < pages-1 {
				next = strconv.Itoa(n + 1)
			}
			w.Header().Set("Content-Type", "application/json")
			_, _ = fmt.Fprintf(w, `{"messages":[{"id":"0123456789abcdef-%d","body":"%d"}],"next_cursor":%q}`, n, n, next)
		}))
		for _, command := range []string{"peek orders --max 99", "delayed list orders"} {
			var out, errs bytes.Buffer
			env := &app.Env{
				Stdout: &out, Stderr: &errs, LookupEnv: func(string) (string, bool) { return "", false },
				HTTPClient: server.Client(),
			}
			root := newRoot(env, Program{}) // Main handles signals, which does not work in a bubble
			root.SetArgs(append(strings.Fields(command), "-o", "json", "--endpoint", server.URL, "--timeout", timeout))
			if err := root.ExecuteContext(t.Context()); err != nil || strings.Count(out.String(), "\n") != pages {
				t.Errorf("%s: got error %v, want none and %d lines: %s%s", command, err, pages, errs.String(), out.String())
			}
		}
	})
}
